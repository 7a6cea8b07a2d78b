import type { UserConfig } from 'vite'

const config: UserConfig = {
  base: './',
  logLevel: 'warn',
  build: {
    outDir: '../.build/ui',
    emptyOutDir: true,
    assetsInlineLimit: 0, // the content security policy forbids `data:`
    modulePreload: false,
  },
}

export default config

/** Runs the tests of published ports, and turns encryption on under load halfway. */
process.env['ENCRYPT_HALFWAY'] = '1'
await import('./ingress.test.ts')

export {}

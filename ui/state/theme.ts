import { computed, effect, type ReadonlySignal, signal } from '@preact/signals'

const system = matchMedia('(prefers-color-scheme: dark)')
const isSystemDark = signal(system.matches)
const chosen = signal(localStorage.getItem('theme'))

/** `dark` or `light`: that of the system, until the user chooses. */
export const theme: ReadonlySignal<string> = computed(
  () => chosen.value ?? (isSystemDark.value ? 'dark' : 'light'),
)

system.addEventListener('change', () => {
  isSystemDark.value = system.matches
})
effect(() => document.documentElement.setAttribute('data-theme', theme.value))

/** Changes to the other theme, also for later visits. */
export function switchTheme(): void {
  chosen.value = theme.value === 'dark' ? 'light' : 'dark'
  localStorage.setItem('theme', chosen.value)
}

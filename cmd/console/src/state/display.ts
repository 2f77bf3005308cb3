// The theme, the screen size and the clock.
import { Store } from "./store";

const CLOCK_INTERVAL_MS = 5000;
const THEME_KEY = "theme";

const prefersDark = media("(prefers-color-scheme: dark)");
/** The same breakpoint as in the style sheets. */
export const narrowScreen = media("(max-width: 860px)");
export const clock = new Store(Date.now());
export const theme = new Store("light");

setInterval(() => clock.set(Date.now()), CLOCK_INTERVAL_MS);
prefersDark.subscribe(applyTheme);
applyTheme();

export function toggleTheme(): void {
  const dark = theme.value !== "dark";
  if (dark === prefersDark.value) localStorage.removeItem(THEME_KEY);
  else localStorage.setItem(THEME_KEY, dark ? "dark" : "light");
  applyTheme();
}

function applyTheme(): void {
  theme.set(localStorage.getItem(THEME_KEY) ?? (prefersDark.value ? "dark" : "light"));
  document.documentElement.dataset.theme = theme.value;
}

function media(query: string): Store<boolean> {
  const list = matchMedia(query);
  const store = new Store(list.matches);
  list.addEventListener("change", () => store.set(list.matches));
  return store;
}

import { useLayoutEffect } from "preact/hooks";
import { toggleTheme } from "../state/display";
import { href, navigate } from "../state/router";
import { closeDialog, Dialog, openDialog } from "../ui/Dialog";
import { Palette } from "./Palette";
import { SCREENS } from "./screens";

const SHORTCUTS = [
  { keys: "/", title: "Search (also Ctrl+K)", run: () => openDialog(<Palette />) },
  { keys: "f", title: "Filter the list", run: () => focus(".filter input") },
  { keys: "n", title: "Choose a namespace", run: () => focus('.topbar [aria-label="Namespace"]') },
  { keys: "j", title: "Next item", run: () => moveFocus(1) },
  { keys: "k", title: "Previous item", run: () => moveFocus(-1) },
  ...SCREENS.flatMap(({ shortcut, title, path }) =>
    shortcut ? { keys: `g ${shortcut}`, title: `Go to ${title}`, run: () => navigate(href([path])) } : [],
  ),
  { keys: "t", title: "Switch the theme", run: toggleTheme },
  { keys: "?", title: "Show this help", run: () => openDialog(<ShortcutHelp />) },
];

export function useShortcuts(): void {
  useLayoutEffect(() => {
    let prefix = "";
    const onKeyDown = (event: KeyboardEvent) => {
      const keys = keysOf(event);
      const shortcut = SHORTCUTS.find((shortcut) => shortcut.keys === prefix + keys);
      prefix = keys === "g" ? "g " : "";
      if (!shortcut) return;
      event.preventDefault();
      shortcut.run();
    };
    addEventListener("keydown", onKeyDown);
    return () => removeEventListener("keydown", onKeyDown);
  }, []);
}

export function ShortcutHelp() {
  return (
    <Dialog label="Keyboard shortcuts">
      <div class="stack">
        <h2>Keyboard shortcuts</h2>
        <ul class="shortcuts">
          {SHORTCUTS.map(({ keys, title }) => (
            <li key={keys} class="row">
              <span class="grow">{title}</span>
              {keys.split(" ").map((key) => (
                <kbd key={key}>{key}</kbd>
              ))}
            </li>
          ))}
        </ul>
        <p class="muted">In the editor, Ctrl+S reviews the changes, and Esc followed by Tab leaves it.</p>
        <footer>
          <button class="button" onClick={closeDialog}>
            Close
          </button>
        </footer>
      </div>
    </Dialog>
  );
}

/** Translates a key press into the keys of `SHORTCUTS`. Empty if the focused element needs the key. */
function keysOf({ key, target, ctrlKey, metaKey, altKey, defaultPrevented }: KeyboardEvent): string {
  const isIn = (selector: string) => target instanceof Element && target.closest(selector);
  if (defaultPrevented || altKey || document.querySelector("dialog")) return "";
  if (ctrlKey || metaKey) return key === "k" ? "/" : "";
  if (key === "ArrowDown" && isIn("[data-item], .filter")) return "j";
  if (key === "ArrowUp" && isIn("[data-item]")) return "k";
  return isIn("input:not([type=checkbox]), select, textarea, [contenteditable]") ? "" : key;
}

function focus(selector: string): void {
  document.querySelector<HTMLElement>(selector)?.focus();
}

function moveFocus(step: number): void {
  const items = [...document.querySelectorAll<HTMLElement>("[data-item]")];
  items[items.findIndex((item) => item === document.activeElement) + step]?.focus();
}

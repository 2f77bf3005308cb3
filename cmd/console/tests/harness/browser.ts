import { existsSync } from "node:fs";
import { delimiter, join } from "node:path";
import { type Browser, chromium, type Locator, type Page } from "playwright-core";
import type { ConsoleProcess } from "./console";
import { TIMEOUT_MS } from "./process";

export const DESKTOP = { width: 1440, height: 900 };
export const PHONE = { width: 390, height: 844 };

type Scope = Page | Locator;

export function launchBrowser(): Promise<Browser> {
  const executablePath = process.env.PATH?.split(delimiter)
    .map((directory) => join(directory, "chromium"))
    .find(existsSync);
  if (!executablePath) throw new Error("chromium is not on PATH: install the package chromium");
  const args = [
    "--disable-gpu",
    "--disable-quic",
    "--disable-lcd-text",
    "--font-render-hinting=none",
    "--no-proxy-server",
  ];
  return chromium.launch({ executablePath, args, timeout: TIMEOUT_MS });
}

/** Opens a page that shares no storage with the others. */
export async function newPage(browser: Browser): Promise<Page> {
  const context = await browser.newContext({ viewport: DESKTOP, reducedMotion: "reduce" });
  context.setDefaultTimeout(TIMEOUT_MS);
  return context.newPage();
}

export async function logIn(page: Page, server: ConsoleProcess): Promise<void> {
  await page.goto(await server.newLink());
  await button(page, "Search").waitFor();
}

/** Follows a link within the console, without a reload. */
export async function visit(page: Page, route: string): Promise<void> {
  await page.evaluate(
    (hash) =>
      new Promise((resolve) => {
        if (location.hash === hash) resolve(null);
        addEventListener("hashchange", () => setTimeout(resolve), { once: true });
        location.hash = hash;
      }),
    `#/${route}`,
  );
  await settled(page);
}

/** Waits until nothing is loading, so that a test can assert that something is absent. */
export async function settled(page: Page): Promise<void> {
  await page.waitForFunction(() => !document.querySelector('.skeleton, [aria-busy="true"]'));
}

export function button(scope: Scope, name: string): Locator {
  return scope.getByRole("button", { name, exact: true });
}

export function link(scope: Scope, name: string): Locator {
  return scope.getByRole("link", { name, exact: true });
}

export function card(page: Page, name: string): Locator {
  return page.getByRole("region", { name, exact: true });
}

export function tab(page: Page, name: string): Locator {
  return link(page.getByRole("navigation", { name: "Sections" }), name);
}

export function see(scope: Scope, text: string | RegExp): Promise<void> {
  return scope.getByText(text).filter({ visible: true }).first().waitFor();
}

export function gone(scope: Scope, text: string | RegExp): Promise<void> {
  return scope.getByText(text).first().waitFor({ state: "detached" });
}

/** Replaces text through the editor's search panel, which also reaches lines that are scrolled out of view. */
export async function replaceInEditor(page: Page, from: string, to: string): Promise<void> {
  await page.getByRole("textbox", { name: "YAML" }).press("Control+f");
  for (const [name, text] of Object.entries({ Find: from, Replace: to })) {
    await page.getByRole("textbox", { name }).fill(text);
    await page.keyboard.press("End");
  }
  await button(page, "replace all").click();
  await button(page, "close").click();
}

export async function runInShell(page: Page, command: string): Promise<void> {
  await see(page.locator(".xterm-rows"), "#");
  await page.getByLabel("Terminal input").pressSequentially(`${command}\n`);
}

import assert from "node:assert/strict";
import { after, test } from "node:test";
import type { Page } from "playwright-core";
import { launchBrowser, logIn, newPage } from "../harness/browser";
import { Cluster } from "../harness/cluster";
import { type ConsoleProcess, startConsole } from "../harness/console";
import { eventually } from "../harness/process";

export const cluster = new Cluster();
// Chromium starts second: it aborts its requests when the node adds addresses to the host.
await cluster.start();
const browser = await launchBrowser();
after(() => browser.close());

interface Options {
  loggedOut?: boolean;
  kubeconfig?: () => Promise<string>;
}

/** A test with its own console and page. Script errors, CSP violations and requests to other origins fail it. */
export function browserTest(
  name: string,
  body: (page: Page, server: ConsoleProcess) => Promise<void>,
  options: Options = {},
): void {
  test(name, async (t) => {
    const server = await startConsole((await options.kubeconfig?.()) ?? cluster.kubeconfig);
    t.after(server.stop);
    const page = await newPage(browser);
    t.after(() => page.context().close());
    const problems: string[] = [];
    page.on("pageerror", (error) => problems.push(error.stack ?? error.message));
    page.on(
      "console",
      (message) => message.text().includes("Content Security Policy") && problems.push(message.text()),
    );
    page.on("request", (request) => request.url().startsWith(server.origin) || problems.push(request.url()));
    try {
      if (!options.loggedOut) await logIn(page, server);
      await body(page, server);
    } catch (error) {
      t.diagnostic([page.url(), ...problems, await page.locator("main").ariaSnapshot()].join("\n"));
      throw error;
    }
    assert.deepEqual(problems, []);
  });
}

/** Waits until a field of an object in `shop` has the value. */
export function expectField(object: string, jsonPath: string, value: string): Promise<void> {
  return eventually(async () =>
    assert.equal(await cluster.kubectl(`-n shop get ${object} -o jsonpath={${jsonPath}}`), value),
  );
}

import assert from "node:assert/strict";
import axe from "axe-core";
import type { Page } from "playwright-core";
import { button, card, DESKTOP, link, logIn, PHONE, see, settled, visit } from "../harness/browser";
import { resize, setTheme, tour } from "../harness/tour";
import { browserTest, cluster } from "./suite";

const MAX_FIRST_LOAD_BYTES = 300_000;

browserTest(
  "every screen passes axe, light on a desktop and dark on a phone, and fits the width",
  async (page, server) => {
    const problems: string[] = [];
    const inspect = async (name: string) => {
      for (const [theme, size] of [
        ["dark", PHONE],
        ["light", DESKTOP],
      ] as const) {
        await setTheme(page, theme);
        await resize(page, size);
        problems.push(...(await seriousViolations(page)).map((text) => `${name}, ${theme}: ${text}`));
        if (await page.locator("main").evaluate((main) => main.scrollWidth > main.clientWidth))
          problems.push(`${name} is wider than ${size.width} pixels`);
      }
    };
    await page.goto(server.origin);
    await page.evaluate(axe.source);
    await see(page, "Log in to the console");
    await inspect("login");
    await logIn(page, server);
    await tour(page, inspect);
    assert.deepEqual(problems, []);
  },
  { loggedOut: true },
);

browserTest(
  "the overview shows servers, nodes, usage and events, from a small download without a pod list",
  async (page) => {
    await see(card(page, "Servers"), "Leader");
    await see(card(page, "Nodes"), cluster.node);
    await page.getByRole("img", { name: "Memory over the last hour" }).waitFor();
    await see(card(page, "Recent events"), /^Pod /);
    await settled(page);
    const loaded = await page.evaluate(() =>
      (performance.getEntriesByType("resource") as PerformanceResourceTiming[]).map(({ name, transferSize }) => ({
        name,
        transferSize,
      })),
    );
    const bytes = loaded
      .filter(({ name }) => name.includes("/assets/"))
      .reduce((sum, { transferSize }) => sum + transferSize, 0);
    assert.ok(bytes > 0 && bytes <= MAX_FIRST_LOAD_BYTES, `${bytes} bytes`);
    assert.deepEqual(
      loaded.filter(({ name }) => name.includes("/pods")),
      [],
    );
  },
);

browserTest("the network form shows an open path, a blocking policy and bad input", async (page) => {
  await visit(page, "network");
  const trace = async (from: string, to: string) => {
    await page.getByLabel("From", { exact: true }).fill(from);
    await page.getByLabel("To", { exact: true }).fill(to);
    await button(page, "Trace").click();
  };
  await trace("shop/database-0", "shop/storefront:80");
  await see(card(page, "Path"), "Nothing blocks this connection");
  await trace("deploy/shop/storefront", "shop/database:5432");
  await see(card(page, "Path").getByRole("status"), "only-checkout");
  await trace("shop/database-0", "shop/storefront");
  await see(page.getByRole("alert"), "port");
});

browserTest("a phone reaches the join command through the menu", async (page) => {
  await resize(page, PHONE);
  await button(page, "Menu").click();
  await link(page.getByRole("dialog"), "Cluster").click();
  await button(page, "Create join command").click();
  await see(card(page, "Add a node"), /--join https:\S+ --token \S+/);
});

function seriousViolations(page: Page): Promise<string[]> {
  return page.evaluate(async () => {
    const { violations } = await (window as unknown as { axe: typeof axe }).axe.run({
      resultTypes: ["violations"],
      preload: false,
    });
    return violations
      .filter(({ impact }) => impact === "serious" || impact === "critical")
      .map(({ id, nodes }) => `${id} ${nodes[0]?.html ?? ""}`);
  });
}

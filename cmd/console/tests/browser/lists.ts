import assert from "node:assert/strict";
import { button, link, see, visit } from "../harness/browser";
import { browserTest, cluster } from "./suite";

/** More than one page. */
const ITEMS = 520;

browserTest("a long list is paged, virtualized, sorted, filtered and live", async (page) => {
  const items = Array.from({ length: ITEMS }, (_, n) => ({
    apiVersion: "v1",
    kind: "Secret",
    metadata: { name: `item-${1000 + n}`, labels: { half: String(n % 2) } },
  }));
  await cluster.kubectl("-n default create --validate=false -f -", {
    input: JSON.stringify({ apiVersion: "v1", kind: "List", items }),
  });
  await visit(page, "resources/secrets?ns=default");
  await see(page, `${ITEMS} items`);
  assert.ok((await page.getByRole("row").count()) < 60);
  await page.locator(".virtual").evaluate((list) => {
    list.scrollTop = list.scrollHeight;
  });
  await link(page, "item-1519").waitFor();
  await button(page, "Name").dblclick();
  await see(page.locator("[aria-sort=descending]"), "Name");

  await page.getByLabel("Label selector").fill("half=1");
  await page.getByLabel("Filter").fill("item-100");
  await see(page, "5 of 260 items");
  await see(page.getByRole("row").nth(1), "item-1009");
  await cluster.kubectl("-n default delete secret item-1009");
  await see(page, "4 of 259 items");
});

browserTest("the keyboard reaches an object through the search and a list", async (page) => {
  await page.keyboard.type("/svc");
  await see(page.getByRole("dialog").getByRole("option", { selected: true }), "Services");
  await page.keyboard.press("Enter");
  await link(page, "storefront").waitFor();
  await page.keyboard.type("fstoref");
  await page.keyboard.press("ArrowDown");
  await page.keyboard.press("Enter");
  await page.getByRole("heading", { name: "storefront" }).waitFor();
  await page.keyboard.type("tga");
  await page.locator("html[data-theme=dark]").getByRole("heading", { name: "Applications" }).waitFor();
});

browserTest("a wrong link says what is wrong", async (page) => {
  const cases = {
    "nothing%": "Page not found",
    "resources/widgets": "Unknown kind",
    "resources/pods/shop/missing": "Pod not found",
    "resources/pods?labels=a+in": "Cannot load this",
  };
  for (const [route, message] of Object.entries(cases)) {
    await visit(page, route);
    await see(page, message);
  }
});

import assert from "node:assert/strict";
import { link, see, visit } from "../harness/browser";
import { browserTest, cluster } from "./suite";

const NAME = "<img src=x onerror=alert(1)>";

browserTest("HTML in names, labels, events, logs and custom resources is shown as text", async (page) => {
  await cluster.applyFixture("markup");
  const cases = {
    "resources/banners.shop.example": ["<img src=column>", "<img src=label>"],
    "resources/banners.shop.example/default/sale": ["<img src=label>", "<img src=condition>"],
    "resources/pods/default/markup?tab=events": ["<img src=reason>", "<img src=event>"],
    "resources/pods/default/markup?tab=logs": ["<img src=log>"],
    "overview?ns=default": ["<img src=log>"],
    "resources/roles.rbac.authorization.k8s.io?ns=default": [NAME],
    [`resources/roles.rbac.authorization.k8s.io/default/${encodeURIComponent(NAME)}`]: [
      NAME,
      "<img src=annotation>",
      "javascript:",
    ],
  };
  for (const [route, texts] of Object.entries(cases)) {
    await visit(page, route);
    for (const text of texts) await see(page, text);
    assert.equal(await page.locator('img, a[href^="javascript"]').count(), 0, route);
  }
  await link(page, "https://docs.example/").waitFor();
});

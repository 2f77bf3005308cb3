import assert from "node:assert/strict";
import { get } from "node:http";
import { button, link, logIn, see } from "../harness/browser";
import { browserTest } from "./suite";

browserTest(
  "a used code is rejected, and a new one can be pasted into the form",
  async (page, server) => {
    const used = await server.newLink();
    const first = await page.request.post(`${server.origin}/session`, {
      data: { code: used.split("#code=")[1] },
      headers: { Origin: server.origin },
    });
    assert.equal(first.status(), 200);
    await page.goto(used);
    await see(page.getByRole("alert"), /used/);
    await page.getByLabel("Login link").fill(await server.newLink());
    await button(page, "Log in").click();
    await page.getByRole("heading", { name: "Overview" }).waitFor();
    assert.doesNotMatch(page.url(), /code=/);
    assert.deepEqual(await page.context().storageState(), { cookies: [], origins: [] });
  },
  { loggedOut: true },
);

browserTest(
  "a shared link survives the login and a reload, and opens in a new tab",
  async (page, server) => {
    const shared = `${server.origin}/#/resources/pods?ns=shop&q=database`;
    await page.goto(shared);
    await see(page, "Log in to the console");
    await logIn(page, server);
    assert.equal(page.url(), shared);
    await page.reload();
    await see(page, /^1 of \d+ items/);
    const second = await page.context().newPage();
    await second.goto(shared);
    await link(second, "database-0").waitFor();
  },
  { loggedOut: true },
);

browserTest("a foreign Origin or Host is rejected, even with the page's token", async (page, { origin }) => {
  const token = await page.evaluate(() => sessionStorage.getItem("token") ?? "");
  const status = (path: string, headers: Record<string, string>) =>
    new Promise((resolve, reject) => {
      get(origin + path, { agent: false, headers: { Authorization: `Bearer ${token}`, Origin: origin, ...headers } })
        .on("response", (response) => resolve(response.resume().statusCode))
        .on("upgrade", (response, socket) => {
          socket.destroy();
          resolve(response.statusCode);
        })
        .on("error", reject);
    });
  const upgrade = {
    Connection: "Upgrade",
    Upgrade: "websocket",
    "Sec-WebSocket-Version": "13",
    "Sec-WebSocket-Key": btoa("sixteen bytes..."),
    "Sec-WebSocket-Protocol": `streams, bearer.${token}`,
  };
  for (const [path, headers, accepted] of [
    ["/k8s/version", {}, 200],
    ["/streams", upgrade, 101],
  ] as const) {
    assert.equal(await status(path, headers), accepted);
    assert.equal(await status(path, { ...headers, Origin: "http://other.example" }), 403);
    assert.equal(await status(path, { ...headers, Host: "other.example" }), 403);
  }
  assert.equal(await page.evaluate(async () => (await fetch("/k8s/version")).status), 401);
});

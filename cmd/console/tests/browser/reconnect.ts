import assert from "node:assert/strict";
import { gone, link, logIn, replaceInEditor, see, visit } from "../harness/browser";
import { startConsole } from "../harness/console";
import { eventually } from "../harness/process";
import { browserTest, cluster } from "./suite";

browserTest(
  "a restart of the console asks for a new login, and keeps the page and unsaved text",
  async (page, server) => {
    await visit(page, "resources/services/shop/database?tab=yaml");
    await replaceInEditor(page, "app: database", "app: unsaved");
    await server.stop();
    await see(page, "Disconnected");
    const restarted = await startConsole(cluster.kubeconfig, new URL(server.origin).port);
    try {
      await see(page, "Your session has ended");
      await logIn(page, restarted);
      await see(page, "app: unsaved");
    } finally {
      await restarted.stop();
    }
  },
);

browserTest(
  "lists and logs resume after a restart of the server, without gaps or repeated lines",
  async (page, server) => {
    const pod = await cluster.kubectl("-n shop get pods -l app=storefront -o jsonpath={.items[0].metadata.name}");
    await visit(page, "resources/serviceaccounts?ns=shop");
    const logs = await page.context().newPage();
    await logs.goto(`${server.origin}/#/resources/pods/shop/${pod}?tab=logs&q=request`);
    await see(logs, "GET /");
    const requests = async () =>
      (await logs.locator(".log-line").allInnerTexts()).map((line) => Number(/=(\d+)/.exec(line)?.[1]));

    await cluster.stopServer();
    await see(page, "Disconnected");
    await link(page, "default").waitFor();
    await see(logs, "Disconnected");
    const lastBefore = Math.max(...(await requests()));
    await cluster.startServer();
    await cluster.kubectl("-n shop create serviceaccount after-restart");
    await link(page, "after-restart").waitFor();
    await gone(page, "Disconnected");

    await eventually(async () => assert.ok(Math.max(...(await requests())) > lastBefore + 1));
    const numbers = await requests();
    assert.deepEqual(
      numbers,
      numbers.map((_, index) => Math.min(...numbers) + index),
    );
  },
);

// The browser's part of e2e/bench/console.sh.
// usage: benchmark.ts KUBECONFIG PODS
import type { Page } from "playwright-core";
import { launchBrowser, newPage, settled, visit } from "../harness/browser";
import { startConsole } from "../harness/console";

const RUNS = 5;
const SCROLL_FRAMES = 240;
const SCROLL_PIXELS_PER_FRAME = 200;
const KEY_DELAY_MS = 100;

const [kubeconfig, pods] = process.argv.slice(2);
if (!kubeconfig || !pods) throw new Error("usage: benchmark.ts KUBECONFIG PODS");
const total = Number(pods).toLocaleString("en");
const server = await startConsole(kubeconfig);
const browser = await launchBrowser();

const loads: Awaited<ReturnType<typeof loadOverview>>[] = [];
for (let run = 0; run < RUNS; run++) {
  const page = await newPage(browser);
  loads.push(await loadOverview(page));
  await page.context().close();
}
const median = (field: keyof (typeof loads)[number]) =>
  Math.round(loads.map((load) => load[field]).sort((a, b) => a - b)[RUNS >> 1] ?? NaN);
console.log(
  `cold overview, median of ${RUNS}: servers and nodes ${median("shown")} ms, complete ${median("complete")} ms`,
);
console.log(`first load: ${median("code")} bytes of compressed page and code, ${median("data")} bytes of cluster data`);

for (const [route, summary] of Object.entries({ "resources/pods": `${total} items`, applications: `${total} pods` })) {
  const page = await newPage(browser);
  await loadOverview(page);
  const start = performance.now();
  await visit(page, route);
  const first = Math.round(performance.now() - start);
  await page.waitForFunction((text) => document.querySelector(".total")?.textContent.endsWith(text), summary);
  console.log(`${route}: first rows ${first} ms, all ${summary} ${Math.round(performance.now() - start)} ms`);
  console.log(`${route}, scrolling: ${await frameTimes(page, scroll)}`);
  console.log(`${route}, filtering: ${await frameTimes(page, filter)}`);
  await page.context().close();
}
await browser.close();
await server.stop();

/** Times count from the start of the navigation, and include the login. */
async function loadOverview(page: Page) {
  await page.goto(await server.newLink(), { waitUntil: "commit" });
  const shown = await page.waitForFunction(
    () =>
      document.querySelector('[aria-label="Servers"] li') &&
      document.querySelector('[aria-label="Nodes"] li') &&
      performance.now(),
  );
  await settled(page);
  const load = await page.evaluate(() => {
    const load = { complete: performance.now(), code: 0, data: 0 };
    for (const entry of performance.getEntries()) {
      if (entry instanceof PerformanceResourceTiming)
        load[entry.initiatorType === "fetch" ? "data" : "code"] += entry.transferSize;
    }
    return load;
  });
  if (await page.getByText("Cannot load this").count()) throw new Error(await page.locator("main").innerText());
  return { ...load, shown: Number(await shown.jsonValue()) };
}

/** The time between animation frames includes every task that runs between them. */
async function frameTimes(page: Page, action: (page: Page) => Promise<void>): Promise<string> {
  const recorder = await page.evaluateHandle(() => {
    const state = { running: true, frames: [] as number[] };
    void (async () => {
      while (state.running) {
        const start = performance.now();
        await new Promise(requestAnimationFrame);
        state.frames.push(Math.round(performance.now() - start));
      }
    })();
    return state;
  });
  await action(page);
  const frames = await recorder.evaluate((state) => {
    state.running = false;
    return state.frames.sort((a, b) => a - b);
  });
  return `median frame ${frames[frames.length >> 1] ?? NaN} ms, longest ${Math.max(...frames)} ms`;
}

function scroll(page: Page): Promise<void> {
  return page.locator(".virtual").evaluate(
    async (list, { frames, step }) => {
      for (let frame = 1; frame <= frames; frame++) {
        list.scrollTop = (frame * step) % (list.scrollHeight - list.clientHeight);
        await new Promise(requestAnimationFrame);
      }
    },
    { frames: SCROLL_FRAMES, step: SCROLL_PIXELS_PER_FRAME },
  );
}

async function filter(page: Page): Promise<void> {
  const query = "running app-1";
  await page.keyboard.type(`f${query}`, { delay: KEY_DELAY_MS });
  if (!page.url().includes("app-1")) throw new Error("the keys did not reach the filter");
  for (let left = query.length; left > 0; left--) await page.keyboard.press("Backspace", { delay: KEY_DELAY_MS });
}

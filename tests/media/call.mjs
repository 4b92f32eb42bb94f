// Two participants in Chromium or Firefox. The arguments are the browser and the address of the meeting.
// Each line of input is an order for `report` in `page.mjs`. Each line of output has both reports as JSON.

import readline from "node:readline";
import { setTimeout as sleep } from "node:timers/promises";
import { chromium } from "playwright-core";
import { launchFirefox } from "./firefox.mjs";

/**
 * @typedef {(script: string) => Promise<unknown>} Evaluate Returns the value of a script in one page.
 * @typedef {{ open(address: string): Promise<Evaluate>, close(): Promise<void> }} Browser
 */

const [executablePath, origin] = process.argv.slice(2);

/** @returns {Promise<Browser>} */
async function launchChromium() {
  const launched = await chromium.launch({
    executablePath,
    args: [
      "--disable-gpu", "--disable-background-networking", "--no-proxy-server",
      "--use-fake-device-for-media-stream", "--use-fake-ui-for-media-stream", `--unsafely-treat-insecure-origin-as-secure=${origin}`,
    ],
  });
  return {
    async open(address) {
      const page = await launched.newPage({ ignoreHTTPSErrors: true });
      page.on("pageerror", (error) => console.error(error.message));
      await page.goto(address);
      return (script) => page.evaluate(script);
    },
    close: () => launched.close(),
  };
}

// Each participant has a Firefox of its own, because two tabs of one wait for each other when they reconnect.
const chromiumForBoth = executablePath.includes("firefox") ? undefined : await launchChromium();
/** @type {Set<Browser>} */
const browsers = new Set();

/** @returns {Promise<Evaluate>} */
async function participant() {
  const browser = chromiumForBoth ?? await launchFirefox(executablePath);
  browsers.add(browser);
  const evaluate = await browser.open(origin);
  const deadline = Date.now() + 60000;
  while (!(await evaluate("'report' in window"))) {
    if (Date.now() > deadline) throw new Error("the page has not started");
    await sleep(50);
  }
  return evaluate;
}

const pages = [await participant(), await participant()];
for await (const order of readline.createInterface(process.stdin)) {
  console.log(JSON.stringify(await Promise.all(pages.map((evaluate) => evaluate(`report(${JSON.stringify(order)})`)))));
}
for (const browser of browsers) await browser.close();

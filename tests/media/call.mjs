// Two participants in Chromium. The arguments are the browser and the address of the meeting.
// Each line of input is an order for `report` in `page.mjs`. Each line of output has both reports as JSON.

import readline from "node:readline";
import { chromium } from "playwright-core";

const [executablePath, origin] = process.argv.slice(2);
const browser = await chromium.launch({
  executablePath,
  args: [
    "--disable-gpu", "--disable-background-networking", "--no-proxy-server",
    "--use-fake-device-for-media-stream", "--use-fake-ui-for-media-stream", `--unsafely-treat-insecure-origin-as-secure=${origin}`,
  ],
});

/** @returns {Promise<import("playwright-core").Page>} */
async function participant() {
  const page = await browser.newPage();
  page.on("pageerror", (error) => console.error(error.message));
  await page.goto(origin);
  await page.waitForFunction("'report' in window");
  return page;
}

const pages = [await participant(), await participant()];
for await (const order of readline.createInterface(process.stdin)) {
  console.log(JSON.stringify(await Promise.all(pages.map((page) => page.evaluate(`report(${JSON.stringify(order)})`)))));
}
await browser.close();

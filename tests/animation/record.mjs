// Records the README's animation: the console of a real demo cluster, while a whole site dies and returns.
// Arguments: the twinsite program, Chromium, and the GIF to write.
//
// The frames are screenshots, and each lasts as long as it did on the screen. The recording adds a caption, and hides
// the buttons, the forecast, the availability and the problems, so that the map of the sites fits into a flat picture.

import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { once } from "node:events";
import fs from "node:fs";
import os from "node:os";
import path from "node:path";
import readline from "node:readline";
import { setTimeout as sleep } from "node:timers/promises";
import { chromium } from "playwright-core";
import sharp from "sharp";

/** @typedef {import("playwright-core").Page} Page */
/** @typedef {{ picture: Buffer, takenAt: number }} Frame */

const VIEWPORT = { width: 1200, height: 590 };
const FRAME_INTERVAL_MS = 200;
const KILL_INTERVAL_MS = 20;
/** The time to read one state of the console. */
const READING_TIME_MS = 3000;
const SIZE_MAX_BYTES = 1_500_000;
const FAILING_SITE = "gra";
const READY = "Served, and ready to fail over";
/** The forecast once the leader has left the owner's site, which takes a new cluster some seconds. */
const SETTLED = "3.1 s after silence";
const STYLE = `
  [data-key="Problems"], .buttons, .facts > :last-child, .facts + .note { display: none !important; }
  .facts { grid-template-columns: 1fr 1fr !important; }
  #caption { position: fixed; inset: auto 0 0 0; padding: 12px; font-size: 22px; text-align: center; }
  #caption { background: #1b2330; color: white; }`;
const CHROMIUM_OPTIONS = [
  "--disable-gpu",
  "--disable-quic",
  "--disable-background-networking",
  "--disable-component-update",
  "--disable-sync",
  "--no-proxy-server",
];

const [program, chromiumPath, output] = process.argv.slice(2);

/**
 * Returns the address of the demo's console, once the cluster is healthy.
 * @param {import("node:stream").Readable} output
 * @returns {Promise<string>}
 */
async function consoleAddress(output) {
  for await (const line of readline.createInterface(output)) {
    const found = line.match(/^The console is at (\S+)/);
    if (found) return found[1];
  }
  throw new Error("the demo ended before its cluster was healthy");
}

/**
 * Returns the ids of the demo's processes at the failing site: nodes, guardians and meeting servers.
 * @param {string} folder
 * @returns {number[]}
 */
function processesOfFailingSite(folder) {
  /** @type {(pid: string) => boolean} */
  const isAtSite = (pid) => {
    try {
      const command = fs.readFileSync(`/proc/${pid}/cmdline`, "utf8");
      return command.includes(folder) && command.includes(`/${FAILING_SITE}-`);
    } catch {
      // The process has ended meanwhile.
      return false;
    }
  };

  const pids = fs.readdirSync("/proc").filter((name) => /^\d+$/.test(name));
  return pids.filter(isAtSite).map(Number);
}

/**
 * Kills the site as a power cut does. All processes stop first, so that no guardian can report its node's death.
 * @param {string} folder
 * @returns {void}
 */
function killSite(folder) {
  const pids = processesOfFailingSite(folder);
  for (const pid of pids) process.kill(pid, "SIGSTOP");
  for (const pid of pids) process.kill(pid, "SIGKILL");
}

/**
 * Shows a caption at the bottom of the page.
 * @param {Page} page
 * @param {string} text
 * @returns {Promise<void>}
 */
async function caption(page, text) {
  await page.evaluate((text) => {
    const bar = document.getElementById("caption") ?? document.body.appendChild(document.createElement("div"));
    bar.id = "caption";
    bar.textContent = text;
  }, text);
}

/**
 * Takes screenshots until the story has ended.
 * @param {Page} page
 * @param {() => Promise<void>} story
 * @returns {Promise<Frame[]>}
 */
async function film(page, story) {
  /** @type {Frame[]} */
  const frames = [];
  let isRunning = true;

  const camera = async () => {
    while (isRunning) {
      const interval = sleep(FRAME_INTERVAL_MS);
      frames.push({ takenAt: Date.now(), picture: await page.screenshot() });
      await interval;
    }
  };

  await Promise.all([camera(), story().finally(() => (isRunning = false))]);
  return frames;
}

/**
 * @param {Frame[]} frames
 * @returns {Promise<Buffer>}
 */
function toGif(frames) {
  const pictures = frames.map((frame) => frame.picture);
  const delay = frames.map((frame, index) => {
    const next = frames[index + 1];
    return next ? next.takenAt - frame.takenAt : FRAME_INTERVAL_MS;
  });

  return sharp(pictures, { join: { animated: true } })
    .gif({ delay, loop: 0, dither: 0, effort: 3, interFrameMaxError: 4 })
    .toBuffer();
}

/**
 * @param {Page} page
 * @param {string} folder
 * @returns {Promise<void>}
 */
async function loseSite(page, folder) {
  await sleep(READING_TIME_MS);

  // The demo restarts each process within seconds, but the site must stay down until the viewer has seen the result.
  await caption(page, `Every process at the site ${FAILING_SITE} is killed.`);
  const powerCut = setInterval(killSite, KILL_INTERVAL_MS, folder);
  try {
    await page.getByText(/failover from gra-\d to sbg-\d/).first().waitFor();
    await page.locator("#headline").getByText("Served").waitFor();
    await caption(page, "The other hosts have moved the address to the site sbg.");
    await sleep(READING_TIME_MS);
  } finally {
    clearInterval(powerCut);
  }

  await caption(page, `The site ${FAILING_SITE} starts again.`);
  await page.locator("#headline").getByText(READY).waitFor();
  await caption(page, `The address stays at sbg, and ${FAILING_SITE} is ready to take over.`);
  await sleep(READING_TIME_MS);
}

const temporary = fs.mkdtempSync(path.join(os.tmpdir(), "twinsite-animation-"));
const folder = path.join(temporary, "demo");
const browser = await chromium.launch({ executablePath: chromiumPath, args: CHROMIUM_OPTIONS });

// `wan` is the default in production.
const words = ["demo", "--embedded", "--profile", "wan", "--directory", folder];
const demo = spawn(program, words, { stdio: ["ignore", "pipe", "inherit"] });
const demoHasEnded = once(demo, "exit");

try {
  const address = await consoleAddress(demo.stdout);
  demo.stdout.resume();

  const page = await browser.newPage({ viewport: VIEWPORT, colorScheme: "light" });
  await page.goto(address);
  await page.getByText(SETTLED).waitFor();
  await page.addStyleTag({ content: STYLE });
  await page.locator("#headline").getByText(READY).waitFor();
  await caption(page, `The site ${FAILING_SITE} has the address, and serves the clients.`);

  const gif = await toGif(await film(page, () => loseSite(page, folder)));
  assert.ok(gif.length < SIZE_MAX_BYTES, `the animation has ${gif.length} bytes; the limit is ${SIZE_MAX_BYTES}`);
  fs.writeFileSync(output, gif);
  console.log(`${output}: ${gif.length} bytes`);
} finally {
  await browser.close();
  demo.kill("SIGINT");
  await demoHasEnded;
  fs.rmSync(temporary, { recursive: true });
}

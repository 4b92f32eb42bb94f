// Drives the console in Chromium against a running cluster. The argument is JSON: program, chromium, folder, floating, pids, pictures, failoverShownWithinMs.
// Each state is checked for accessibility, and saved as pictures: light and dark, wide and narrow.

import assert from "node:assert/strict";
import { execFileSync, spawn } from "node:child_process";
import { once } from "node:events";
import http from "node:http";
import readline from "node:readline";
import axe from "axe-core";
import { chromium } from "playwright-core";

const setup = JSON.parse(process.argv[2]);
const MARKUP = `<img src=x onerror="window.injected=1">`;
const WIDE = { width: 1280, height: 800 }, NARROW = { width: 375, height: 720 };

const children = [];
process.on("exit", () => children.forEach((child) => child.kill()));
const twinsite = (...words) => JSON.parse(execFileSync(setup.program, [...words, "--json", "--client", `${setup.folder}/client.toml`]));
const owner = () => twinsite("status").floating_ips[0].owner.node;

const browser = await chromium.launch({
  executablePath: setup.chromium,
  args: ["--disable-gpu", "--disable-quic", "--disable-background-networking", "--disable-component-update", "--disable-sync", "--no-proxy-server"],
});

async function openConsole(clientFile) {
  const child = spawn(setup.program, ["console", "--no-open", "--json", "--client", `${setup.folder}/${clientFile}`], { stdio: ["ignore", "pipe", "inherit"] });
  children.push(child);
  const url = new URL(JSON.parse((await once(readline.createInterface(child.stdout), "line"))[0]).url);
  const page = await browser.newPage({ viewport: WIDE });
  page.on("pageerror", (error) => assert.fail(error));
  await page.goto(url.href);
  // Sends a request as another local program would.
  const send = async (path, headers, body) => {
    const request = http.request(url.origin + path, { method: body ? "POST" : "GET", headers: { "content-type": "application/json", ...headers } });
    const [response] = await once(request.end(body && JSON.stringify(body)), "response");
    response.destroy();
    return response.statusCode;
  };
  return { child, page, send, url, secret: { authorization: `Bearer ${url.hash.slice(1)}` } };
}

async function inspect(page, state) {
  await page.evaluate(axe.source);
  for (const [width, viewport] of [["narrow", NARROW], ["wide", WIDE]]) {
    await page.setViewportSize(viewport);
    await page.waitForFunction((isOpen) => [...document.querySelectorAll(".panel")].every((panel) => panel.open === isOpen), width === "wide");
    for (const colorScheme of ["dark", "light"]) {
      await page.emulateMedia({ colorScheme });
      const fullPage = !(await page.locator("dialog[open]").count());
      await page.screenshot({ path: `${setup.pictures}/${state}-${width}-${colorScheme}.png`, fullPage });
      if (width === "narrow") continue;
      const { violations } = await page.evaluate(() => window.axe.run({ iframes: false }));
      assert.deepEqual(violations.map(({ id, nodes }) => `${id}: ${nodes[0].html}`), [], `${state}, ${colorScheme}`);
    }
    assert.ok(await page.evaluate(() => document.documentElement.scrollWidth <= innerWidth), `${state} is too wide for ${width}`);
  }
}

const headline = (page, text) => page.locator("#headline").getByText(text).waitFor();
const confirmButton = (page, name) => page.getByRole("dialog").getByRole("button", { name, exact: true, disabled: false });

// Starts to observe the page, so that a short state is not missed. The result waits for the time at which a text appeared.
async function whenShown(page, pattern) {
  await page.evaluate((pattern) => {
    window.shownAt = null;
    new MutationObserver((_, observer) => {
      if (!pattern.test(document.querySelector("main").textContent)) return;
      window.shownAt = Date.now();
      observer.disconnect();
    }).observe(document.body, { subtree: true, characterData: true, childList: true });
  }, pattern);
  return async () => (await page.waitForFunction(() => window.shownAt, null, { polling: 50 })).jsonValue();
}

async function tabTo(page, name) {
  for (let presses = 0; (await page.evaluate(() => document.activeElement.textContent)) !== name; presses++) {
    assert.ok(presses < 40, `Tab does not reach ${name}`);
    await page.keyboard.press("Tab");
  }
}

async function moved(page, from) {
  await page.getByText(`switchover from ${from} to`).first().waitFor();
  await headline(page, "Served, and ready");
  assert.notEqual(owner(), from);
}

// Keeps twelve participants in three rooms. They reconnect after each move.
async function joinMeetings() {
  const participants = await browser.newPage();
  await participants.goto(`http://${setup.floating}/health`);
  await participants.evaluate(() => {
    const join = (peer) => {
      const socket = new WebSocket(`ws://${location.host}/socket.io/?EIO=4&transport=websocket&roomId=room-${peer % 3}&peerId=p${peer}`);
      socket.onclose = () => setTimeout(join, 200, peer);
    };
    for (let peer = 0; peer < 12; peer++) join(peer);
    setInterval(() => fetch("/health").catch(() => {}), 250);
  });
}

const admin = await openConsole("client.toml");
const { page } = admin;

const steps = {
  async start() {
    await headline(page, "Served, and ready to fail over");
    assert.equal(page.url(), `${admin.url.origin}/`, "the secret stays in the address bar");
    await joinMeetings();
    await page.getByText("3 rooms · 12 connections").waitFor();
    await page.getByText("Cluster authority: expires in").waitFor();
    await page.getByRole("columnheader", { name: "Route" }).waitFor();
    await inspect(page, "start");
    await page.setViewportSize(NARROW);
    await page.getByText("Cluster authority: expires in").waitFor({ state: "hidden" });
    assert.ok(await page.evaluate(() => document.documentElement.scrollHeight < 1100), "the page does not fold");
    await page.setViewportSize(WIDE);
  },

  async onlyItsOwnOriginAndSecret() {
    const path = "/twinsite.v1.MaintenanceService/Pause", body = { mutation: { dry_run: true } };
    assert.equal(await admin.send(path, admin.secret, body), 200);
    for (const headers of [{}, { authorization: "Bearer wrong" }, { ...admin.secret, origin: "http://example.org" }, { ...admin.secret, host: "example.org" }]) {
      assert.deepEqual([await admin.send(path, headers, body), await admin.send("/overview", headers)], [403, 403], JSON.stringify(headers));
    }
  },

  async switchoverByMouse() {
    const from = owner();
    await page.getByRole("button", { name: "Switch over…" }).click();
    await page.getByText(new RegExp(`From ${from} to .* 12 connections in 3 rooms`)).waitFor();
    await inspect(page, "plan");
    assert.equal(owner(), from, "the plan moved the address");
    const moving = await whenShown(page, /is moving to[^]*now: drain/);
    // An unfinished upload keeps the drain running.
    const upload = http.request(`http://${setup.floating}/upload`, { method: "POST", headers: { expect: "100-continue" } });
    await once(upload, "continue");
    upload.write("first part");
    await confirmButton(page, "Switch over").click();
    await moving();
    const [uploaded] = await once(upload.end(), "response");
    assert.equal(uploaded.resume().statusCode, 200);
    await page.screenshot({ path: `${setup.pictures}/moving-wide-light.png`, fullPage: true });
    await moved(page, from);
  },

  async switchoverByKeyboard() {
    const from = owner();
    await tabTo(page, "Switch over…");
    await page.keyboard.press("Enter");
    await confirmButton(page, "Switch over").waitFor();
    assert.equal(await page.evaluate(() => document.activeElement.textContent), "Cancel");
    await tabTo(page, "Switch over");
    await page.keyboard.press("Enter");
    await moved(page, from);
    assert.equal(await page.evaluate(() => document.activeElement.textContent), "Switch over…", "updates took the focus");
  },

  async drill() {
    await page.getByRole("button", { name: "Run a drill…" }).click();
    await page.getByLabel("Scenario").selectOption("leader-handover");
    await page.getByText("The address does not move").waitFor();
    await confirmButton(page, "Run the drill").click();
    await page.locator("#drill-progress").getByText("probes answered").waitFor();
    await page.screenshot({ path: `${setup.pictures}/drill-wide-light.png`, fullPage: true });
    await page.frameLocator("iframe").getByRole("heading", { name: "leader-handover" }).waitFor({ timeout: 90000 });
    await inspect(page, "report");
    await page.keyboard.press("Escape");
  },

  async failover() {
    await headline(page, "Served, and ready");
    const node = owner();
    // An election would be part of the time. The cluster moves the leadership away from the owner by itself.
    await page.locator("header").getByText(new RegExp(`^(?!${node})\\S+ leads`)).waitFor();
    const newOwner = await whenShown(page, new RegExp(`Owner(?!${node})[a-z]+-\\d at`));
    const killedAt = Date.now();
    process.kill(setup.pids[node], "SIGKILL");
    delete setup.pids[node];
    const seenAt = await newOwner();
    console.log(`the page showed the new owner ${seenAt - killedAt} ms after the kill`);
    assert.ok(seenAt >= killedAt && seenAt - killedAt <= setup.failoverShownWithinMs);
    await page.locator(".entry").filter({ hasText: `failover from ${node}` }).filter({ hasText: "verified" }).waitFor();
    // The leadership leaves the new owner, and the next leader raises the alarm again.
    await page.locator("header").getByText(new RegExp(`^(?!${owner()})\\S+ leads`)).waitFor();
    await page.getByText("missing; one more failure").waitFor();
    await inspect(page, "failover");
  },

  async textStaysText() {
    const upstream = http.createServer().listen(0, "127.0.0.1").unref();
    await once(upstream, "listening");
    const spec = twinsite("spec", "show");
    // The failed probe quotes the name of the missing file.
    spec.upstream.push({ name: "unreadable", site: spec.upstream[0].site, address: `127.0.0.1:${upstream.address().port}`, protocol: "https", tls: { ca_file: `/${MARKUP}` } });
    assert.equal(await admin.send("/twinsite.v1.MaintenanceService/ApplySpec", admin.secret, { spec_json: JSON.stringify(spec) }), 200);
    await page.locator(".site").getByText("<img src=x").first().waitFor();
    await page.getByRole("button", { name: "Pause…" }).click();
    await page.getByLabel("Reason").fill(MARKUP);
    await confirmButton(page, "Pause").click();
    // The unhealthy upstream becomes a problem too, with the same markup.
    await page.getByRole("region", { name: "Problems" }).getByText("Warning: admin demo from").filter({ hasText: MARKUP }).waitFor();
    await page.getByRole("button", { name: "Drain gra-meet-1" }).click();
    await confirmButton(page, "Drain").click();
    await page.getByText("gra-meet-1: draining", { exact: false }).first().waitFor();
    assert.deepEqual([await page.locator("img").count(), await page.evaluate(() => window.injected)], [0, undefined]);
    await inspect(page, "problems");
  },

  async viewer() {
    const viewer = await openConsole("viewer.toml");
    await viewer.page.getByText("read-only").waitFor();
    assert.deepEqual(await viewer.page.getByRole("button").allTextContents(), ["Report"]);
    assert.equal(await viewer.send("/twinsite.v1.MaintenanceService/Resume", viewer.secret, {}), 403);
    await inspect(viewer.page, "viewer");
    viewer.child.kill();
    await headline(viewer.page, "Not live");
    await inspect(viewer.page, "disconnected");
    await viewer.page.close();
  },

  async repairByButton() {
    const node = owner();
    process.kill(setup.pids[node], "SIGKILL");
    delete setup.pids[node];
    const remedy = page.locator("main button.primary");
    await remedy.getByText("Resume…").waitFor();
    assert.equal(await remedy.count(), 1);
    await inspect(page, "outage");
    await remedy.click();
    await confirmButton(page, "Resume").click();
    await page.getByRole("button", { name: "Pause…" }).waitFor();
  },

  async noQuorum() {
    Object.values(setup.pids).slice(0, 2).forEach((pid) => process.kill(pid, "SIGKILL"));
    await headline(page, /no quorum/i);
    await page.getByRole("code").filter({ hasText: "twinsite recover" }).waitFor();
    // A move may have begun between the two kills.
    assert.ok(await page.getByRole("button", { name: /^(Switch over|Abort the move)…$/ }).isDisabled());
    await inspect(page, "no-quorum");
  },

  async noNode() {
    Object.values(setup.pids).slice(2).forEach((pid) => process.kill(pid, "SIGKILL"));
    await headline(page, "No node responds");
    await page.getByRole("region", { name: "Sites" }).getByText("gra-meet-1").waitFor();
    await inspect(page, "no-node");
  },
};

for (const [name, step] of Object.entries(steps)) {
  const began = Date.now();
  await step().catch(async (error) => {
    await page.screenshot({ path: `${setup.pictures}/failure.png`, fullPage: true });
    throw error;
  });
  console.log(`${name}: ${Date.now() - began} ms`);
}
await browser.close();
process.exit(0);

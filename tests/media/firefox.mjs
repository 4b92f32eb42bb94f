// Drives an ordinary Firefox by WebDriver BiDi. Playwright needs a build of its own.

import { spawn } from "node:child_process";
import { once } from "node:events";
import fs from "node:fs";
import os from "node:os";
import readline from "node:readline";
import WebSocket from "ws";

const PREFERENCES = {
  "media.navigator.streams.fake": true, "media.navigator.permission.disabled": true, "media.devices.insecure.enabled": true,
  "media.getusermedia.insecure.enabled": true, "media.autoplay.default": 0, "network.proxy.type": 0, "dom.security.https_first": false,
  "dom.ipc.processPrelaunch.enabled": false,
};

/**
 * @param {string} program
 * @returns {Promise<import("./call.mjs").Browser>}
 */
export async function launchFirefox(program) {
  const profile = fs.mkdtempSync(`${os.tmpdir()}/firefox-`);
  const lines = Object.entries(PREFERENCES).map(([key, value]) => `user_pref("${key}", ${value});\n`);
  fs.writeFileSync(`${profile}/user.js`, lines.join(""));
  const options = ["--headless", "--no-remote", "--profile", profile, "--remote-debugging-port", "0"];
  const firefox = spawn(program, options, { env: { ...process.env, HOME: profile }, stdio: ["ignore", "ignore", "pipe"] });
  process.on("exit", () => firefox.kill("SIGKILL"));
  let url;
  for await (const line of readline.createInterface(firefox.stderr)) {
    if ((url = /ws:\/\/\S+/.exec(line)?.[0])) break;
  }
  firefox.stderr.resume();
  const socket = new WebSocket(`${url}/session`);
  await once(socket, "open");

  let lastId = 0;
  /** @type {(method: string, params: object) => Promise<any>} */
  const call = (method, params) => new Promise((resolve, reject) => {
    const id = ++lastId;
    socket.on("message", function receive(data) {
      const message = JSON.parse(`${data}`);
      if (message.id !== id) return;
      socket.off("message", receive);
      if (message.type === "success" && !message.result.exceptionDetails) resolve(message.result);
      else reject(new Error(`${method}: ${data}`));
    });
    socket.send(JSON.stringify({ id, method, params }));
  });
  await call("session.new", { capabilities: { alwaysMatch: { acceptInsecureCerts: true } } });

  return {
    async open(address) {
      // A hidden tab would get slow timers.
      const { context } = await call("browsingContext.create", { type: "window" });
      await call("browsingContext.navigate", { context, url: address, wait: "complete" });
      return async (script) => {
        const expression = `Promise.resolve(${script}).then(JSON.stringify)`;
        return JSON.parse((await call("script.evaluate", { expression, target: { context }, awaitPromise: true })).result.value);
      };
    },
    async close() {
      socket.close();
      firefox.kill();
    },
  };
}

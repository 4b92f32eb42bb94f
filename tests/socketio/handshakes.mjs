// Asserts that meeting.mjs with a rendered config.js ignores an abandoned handshake, and admits every live one.
//
//   node handshakes.mjs CONFIG_JS 2|4

import assert from "node:assert/strict";
import { fork } from "node:child_process";
import { once } from "node:events";
import { createRequire } from "node:module";

/** Shorter than the long heartbeat, so that an admission cannot depend on a ping. */
const WAIT_MS = 20_000;

const [config, version] = process.argv.slice(2);
const io = createRequire(import.meta.url)(version === "2" ? "socket.io-client-2" : "socket.io-client");

const options = `--listen 127.0.0.1:0 --name one --announced-file none --exit-with-stdin --socket-io ${version}`.split(" ");
const instance = fork(new URL("meeting.mjs", import.meta.url), [...options, "--config", config], { stdio: ["pipe", 1, 2, "ipc"] });
const [port] = await once(instance, "message");
const url = `http://127.0.0.1:${port}`;

const next = (socket, event) =>
  new Promise((resolve, reject) => {
    socket.once(event, resolve);
    setTimeout(reject, WAIT_MS, new Error(`no ${event}`));
  });

const join = async (peerId, transports) => {
  const socket = io(url, { query: { roomId: "room", peerId }, forceNew: true, transports });
  await next(socket, "welcome");
  return socket;
};

let live = await join("anna", ["polling", "websocket"]);
for (const transports of [["polling"], ["websocket"], ["polling", "websocket"]]) {
  // Neither an abandoned handshake nor another device, which has a `peerId` of its own, ends the connection.
  const abandoned = await fetch(`${url}/socket.io/?EIO=${version === "2" ? 3 : 4}&transport=polling&roomId=room&peerId=anna`);
  assert.equal(abandoned.status, 200);
  await join(`phone with ${transports}`, transports);
  live.emit("say", 1);
  await next(live, "said");

  // A reconnect replaces it, also after the client's clock has stepped back by an hour.
  const earlier = Date.now() - 3_600_000;
  globalThis.Date = class extends Date {
    static now = () => earlier;
    valueOf = () => earlier;
  };
  const ended = next(live, "disconnect");
  live = await join("anna", transports);
  assert.equal(await ended, "io server disconnect");
}
process.exit(0);

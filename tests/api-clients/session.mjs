// A gRPC client that makes pauses and watches them, through changes of the leader.
// The file `go` starts the pauses, and the file `stop` ends them. A `resumed` event ends the program.
import { randomUUID } from "node:crypto";
import fs from "node:fs";
import { setTimeout as sleep } from "node:timers/promises";
import { promisify } from "node:util";
import grpc from "@grpc/grpc-js";
import loader from "@grpc/proto-loader";

const { NODES, SERVER_NAME, PROTO } = process.env;
const definitions = loader.loadSync(["twinsite/v1/cluster.proto", "twinsite/v1/maintenance.proto"], {
  includeDirs: [PROTO], keepCase: true, longs: Number, enums: String, oneofs: true,
});
const { ClusterService, MaintenanceService } = grpc.loadPackageDefinition(definitions).twinsite.v1;
const credentials = grpc.credentials.createSsl(...["ca.pem", "client.key", "client.pem"].map((name) => fs.readFileSync(name)));
const retryPolicy = { maxAttempts: 5, initialBackoff: "0.2s", maxBackoff: "2s", backoffMultiplier: 2, retryableStatusCodes: ["UNAVAILABLE", "DEADLINE_EXCEEDED"] };
const options = {
  "grpc.ssl_target_name_override": SERVER_NAME,
  "grpc.service_config": JSON.stringify({ loadBalancingConfig: [{ round_robin: {} }], methodConfig: [{ name: [{}], retryPolicy }] }),
};
const cluster = new ClusterService(`ipv4:${NODES}`, credentials, options);
const maintenance = new MaintenanceService(`ipv4:${NODES}`, credentials, options);

const TRANSIENT = [grpc.status.UNAVAILABLE, grpc.status.DEADLINE_EXCEEDED, grpc.status.RESOURCE_EXHAUSTED];
const say = (fields) => console.log(JSON.stringify(fields));

// The result is the revision of one pause. Every attempt has the same request id.
async function pause(reason) {
  const request = { mutation: { request_id: randomUUID() }, duration_ms: 600_000, reason };
  for (;;) {
    try {
      return (await promisify(maintenance.Pause).call(maintenance, request, { deadline: Date.now() + 3000 })).revision;
    } catch (error) {
      if (!TRANSIENT.includes(error.code)) throw error;
      await sleep(200);
    }
  }
}

async function makePauses() {
  while (!fs.existsSync("go")) await sleep(50);
  for (let count = 1; !fs.existsSync("stop"); count++) {
    const next = sleep(200);
    const reason = `node-${count}`;
    say({ made: reason, revision: await pause(reason) });
    await next;
  }
  say({ done: true });
}

async function watch() {
  const request = { kinds: ["paused", "resumed"] };
  for (;;) {
    const stream = cluster.Watch({ ...request });
    const silence = setTimeout(() => stream.cancel(), 3000);
    try {
      for await (const { snapshot, change, bookmark } of stream) {
        silence.refresh();
        const body = snapshot ?? change ?? bookmark;
        if (!body) continue; // A later version may send other kinds of message.
        request.from_revision = body.revision;
        request.generation = body.generation;
        if (snapshot) say({ ready: true });
        for (const { paused, resumed } of change?.events ?? []) {
          if (paused) say({ seen: paused.reason, revision: change.revision });
          if (resumed) return say({ finished: true });
        }
      }
    } catch (error) {
      // OUT_OF_RANGE is fatal, because a new snapshot would skip events.
      if (error.code !== grpc.status.CANCELLED && !TRANSIENT.includes(error.code)) throw error;
    } finally {
      clearTimeout(silence);
    }
    await sleep(200);
  }
}

makePauses(); // An unhandled rejection ends the program.
await watch();
process.stdout.write("", () => process.exit(0));

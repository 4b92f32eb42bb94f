// Compiles mediasoup's worker from its npm package, against Debian's libraries and without any download.
// Run it in the folder with `node_modules`. The result is kept in the user's cache, and copied to `mediasoup-worker`.

import { execFileSync } from "node:child_process";
import { createHash } from "node:crypto";
import fs from "node:fs";
import os from "node:os";
import path from "node:path";

const WORKER = "node_modules/mediasoup/worker";
const ALONE = /(RTCP\/Feedback\.cpp|median_slope_estimator\.cc)$/;

/** @param {string} file */
const read = (file) => fs.readFileSync(path.resolve(WORKER, file), "utf8");
/** @param {string} text @param {RegExp} pattern */
const matches = (text, pattern) => [...new Set([...text.matchAll(pattern)].map((match) => match[1]))];

/** Returns the names that are private to a source file. @param {string} text */
function privateNames(text) {
  const anonymous = matches(text, /^namespace\s*\{(.*?)^\}\s*\/\/ ?namespace/gms).join("\n");
  return [
    ...matches(text, /^[ \t]{0,2}(?:thread_local |inline )*(?:static|constexpr|const) [^=({;[]*?(\w+)\s*[[{=(;]/gm),
    ...matches(anonymous, /^[a-zA-Z][^=({;[\n]*?(\w+)\s*[[{=(;]/gm),
  ];
}

/** Joins sources into few units, so that the large headers are read only a few times. @param {string[]} sources */
function units(sources) {
  /** @type {{files: string[], names: string[]}[]} */
  const groups = [];
  for (const file of sources) {
    const names = privateNames(read(file));
    let group = groups.find((group) => !names.some((name) => group.names.includes(name)));
    if (!group) groups.push((group = { files: [], names: [] }));
    group.names.push(...names);
    if (!ALONE.test(file)) group.files.push(file);
  }
  return [...sources.filter((file) => ALONE.test(file)).map((file) => [file]), ...groups.map((group) => group.files)];
}

/** @param {string} result */
function compile(result) {
  const webrtc = matches(read("deps/libwebrtc/meson.build"), /'([^']+\.cc)'/g).map((file) => `deps/libwebrtc/${file}`);
  const all = [matches(read("meson.build"), /'(src\/[^']+\.cpp)'/g), webrtc].flatMap(units);
  const folder = `${WORKER}/units`;
  for (const each of [folder, path.dirname(result)]) fs.mkdirSync(each, { recursive: true });
  all.forEach((files, number) => fs.writeFileSync(`${folder}/${number}.cpp`, files.map((file) => `#undef MS_CLASS\n#include "../${file}"\n`).join("")));
  fs.writeFileSync(`${folder}/Makefile`, `
CXXFLAGS = -std=c++14 -O0 -w -DMS_LITTLE_ENDIAN -DMS_EXECUTABLE -include cstdint
CPPFLAGS = -I../include -I../deps/libwebrtc -I../deps/libwebrtc/libwebrtc -I/usr/include/srtp2
ABSEIL = $(shell pkg-config --libs absl_strings absl_optional absl_variant absl_flat_hash_map absl_flat_hash_set)
worker: ${all.map((_, number) => `${number}.o`).join(" ")}
\t$(CXX) -o $@ $^ -lssl -lcrypto -luv -lsrtp2 -lusrsctp -lpthread $(ABSEIL)
`);
  execFileSync("make", ["-s", `-j${os.availableParallelism()}`, "-C", folder], { stdio: "inherit" });
  fs.copyFileSync(`${folder}/worker`, `${result}.${process.pid}`);
  fs.renameSync(`${result}.${process.pid}`, result);
}

const key = createHash("sha256").update(os.arch() + read("../package.json") + read("/etc/os-release")).digest("hex").slice(0, 16);
const cached = path.join(process.env.XDG_CACHE_HOME ?? path.join(os.homedir(), ".cache"), "twinsite", `mediasoup-worker-${key}`);
if (!fs.existsSync(cached)) compile(cached);
fs.copyFileSync(cached, "mediasoup-worker");

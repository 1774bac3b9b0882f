// Posts a write with the TLS of Node.js. The arguments are CA_FILE TOKEN BODY URL.
import { readFileSync } from "node:fs";
import { request } from "node:https";

const [caFile, token, body, url] = process.argv.slice(2);
const headers = { authorization: `Bearer ${token}`, "content-type": "application/json" };
const options = { method: "POST", headers, ca: readFileSync(caFile) };
request(`${url}/write`, options, (response) => response.pipe(process.stdout)).end(body);

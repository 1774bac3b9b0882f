// Asks for a token, or exchanges a user's password for one. The password is not kept.

import { get, post, token } from "./api.js";
import { form } from "./dialogs.js";
import { h } from "./dom.js";
import { sentence } from "./format.js";
import { button, checkbox, field, notice, prose } from "./widgets.js";

async function checked(secret) {
  const refused = new Error(/^aspen(client|join|node)/i.test(secret)
    ? "This is a ticket, which is not a token. Ask an administrator for a token."
    : "The node does not accept this token. Check that you copied all of it.");
  if (!/^[ -~]+$/.test(secret)) throw refused;
  await get("/cluster", { secret }).catch((error) => Promise.reject(error.status === 401 ? refused : error));
  return secret;
}

const tokenFields = () => [
  field("Token", "secret", {
    type: "password",
    hint: prose("Paste the content of the node's `http_token_file`, or a client token."),
  }),
];

const passwordFields = () => [
  field("User", "name", { autocomplete: "username" }),
  field("Password", "password", { type: "password", autocomplete: "current-password" }),
];

/** `refusal` is the error that ended the previous session, if there was one. */
export function signInPage(refusal, onSignedIn) {
  const fields = h("div", { class: "stack" }, tokenFields());
  function switchMethod({ target }) {
    const hadToken = fields.querySelector("[name=secret]");
    fields.replaceChildren(...(hadToken ? passwordFields() : tokenFields()));
    target.textContent = hadToken ? "Use a token" : "Use a password";
    fields.querySelector("input").focus();
  }
  async function submit({ secret, name, password, remember }) {
    const valid = secret ? await checked(secret.trim()) : (await post("/v3/auth/authenticate", { name, password })).token;
    token.keep(remember ? localStorage : sessionStorage, valid);
    onSignedIn();
  }
  const buttons = [button("Use a password", switchMethod, { class: "quiet" }), h("button", { class: "primary" }, "Sign in")];
  return h("section", { class: "card sign-in stack" },
    h("img", { src: "console/leaf.svg", alt: "", width: 44, height: 44 }),
    h("div", {}, h("h1", {}, "Sign in to Aspen"), h("p", { class: "muted" }, location.host)),
    refusal && notice("warn", "You were signed out.", sentence(refusal.message)),
    !isSecureContext && notice("warn", "This connection is not encrypted.",
      prose("On an untrusted network, use TLS or the tunnel of `aspen connect`.")),
    form([fields, checkbox("Stay signed in on this device", { name: "remember" })], buttons, submit));
}

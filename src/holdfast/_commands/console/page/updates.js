// Receives updates from the console's server as server-sent events. This uses fetch instead of EventSource, which could
// send the access token only in the URL, where it might be logged.

const SILENT_MS = 15_000; // reconnect after this long without an event
const HIDDEN_MS = 10_000; // disconnect after the tab has been hidden for this long
const NO_ANSWER = "the console does not answer";

// A random ID by which the server tells this tab from others.
export const page = crypto.getRandomValues(new Uint32Array(2)).join("-");
export const token = {
  get: () => sessionStorage.getItem("token") ?? "",
  set: (value) => sessionStorage.setItem("token", value),
};

// The address that the console prints ends with "#token=…". Store that token, and remove it from the address bar.
// Return whether the address had one.
function take_token_from_address() {
  const [, given] = location.hash.match(/^#token=(.+)/) ?? [];
  if (!given) return false;
  token.set(given);
  history.replaceState(null, "", location.pathname + location.search);
  return true;
}
take_token_from_address();
// A restarted console's address differs only in the fragment, so a tab that gets it does not load the page by itself.
addEventListener("hashchange", () => { if (take_token_from_address()) location.reload(); });

// A header takes only bytes, so the access token is sent as UTF-8. A pasted one often has spaces around it.
const authorization = (bearer) => ({ Authorization: `Bearer ${String.fromCharCode(...new TextEncoder().encode(bearer.trim()))}` });

// Send a POST request with a JSON body and an access token. If no response arrives, throw an error for the user.
export async function post(path, body, bearer = token.get()) {
  try {
    return await fetch(path, { method: "POST", body: JSON.stringify(body), headers: authorization(bearer) });
  } catch (cause) {
    throw new Error(`${NO_ANSWER}; check that it still runs`, { cause });
  }
}

// Return the JSON of a response, or null if it has no content. For any failure, throw an error for the user.
export async function read_reply(response) {
  if (response.status === 204) return null;
  const reply = await response.json().catch(() => null);
  if (response.ok && reply) return reply;
  throw new Error(reply?.error ?? `the reply is not the expected one (HTTP status ${response.status}); see the log of the console or its proxy`);
}

// Call handlers[kind](data) for each event, and reconnect whenever the connection ends. `on_status` is called with ""
// for each event, and with an error text when the connection is lost. `ask_for_token` is called if the server demands
// an access token.
export async function follow(handlers, on_status, ask_for_token) {
  for (let tries = 0; ; tries++) {
    await visible();
    const stop = new AbortController();
    let silence = setTimeout(() => stop.abort(), SILENT_MS);
    const hide = hidden(() => stop.abort());
    try {
      const response = await fetch(`events?page=${page}`, { signal: stop.signal, headers: authorization(token.get()) });
      if (response.status === 401) {
        clearTimeout(silence);
        await ask_for_token();
        continue;
      }
      if (!response.ok) throw new Error(await response.text());
      for await (const [event, data] of events(response.body)) {
        clearTimeout(silence);
        silence = setTimeout(() => stop.abort(), SILENT_MS);
        tries = 0;
        on_status("");
        handlers[event]?.(JSON.parse(data));
      }
    } catch (trouble) {
      console.debug(trouble);
    } finally {
      clearTimeout(silence);
      hide();
    }
    on_status(document.hidden ? "connecting" : NO_ANSWER);
    await new Promise((go) => setTimeout(go, Math.min(5000, 250 * 2 ** tries)));
  }
}

// Yield the kind and the data of each event in the body of a response.
async function* events(body) {
  const reader = body.pipeThrough(new TextDecoderStream()).getReader();
  let text = "", from = 0;
  for (;;) {
    const { done, value } = await reader.read();
    if (done) return;
    text += value;
    for (let end; (end = text.indexOf("\n\n", from)) >= 0; from = 0) {
      const [event, data] = text.slice(0, end).split("\n", 2);
      text = text.slice(end + 2);
      yield [event.slice(7), data.slice(6)];
    }
    from = Math.max(0, text.length - 1);
  }
}

// Call `then` when the tab has been hidden for HIDDEN_MS, or when the user leaves the page. Return a function that
// cancels this.
// The caller disconnects at that point. A hidden tab then puts no load on the engine, and uses none of the few
// connections that a browser allows per host.
function hidden(then) {
  let timer;
  addEventListener("pagehide", then);
  const changed = () => { clearTimeout(timer); if (document.hidden) timer = setTimeout(then, HIDDEN_MS); };
  document.addEventListener("visibilitychange", changed);
  changed();
  return () => { clearTimeout(timer); removeEventListener("pagehide", then); document.removeEventListener("visibilitychange", changed); };
}

// Return a promise that resolves once the tab is visible.
const visible = () => new Promise((go) => {
  if (!document.hidden) return go();
  const changed = () => { if (!document.hidden) { document.removeEventListener("visibilitychange", changed); go(); } };
  document.addEventListener("visibilitychange", changed);
});

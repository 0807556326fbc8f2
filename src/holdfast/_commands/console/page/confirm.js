// The dialog that asks for the user's confirmation and the access token, and the requests that are sent with that token.

import { element, set_text } from "./dom.js";
import { post, read_reply, token } from "./updates.js";

const dialog = element("confirm"), form = dialog.querySelector("form");
let shown = null; // the question that the dialog shows, or has shown last

// Return whether the dialog is open, and asks the question with this key.
export const is_asking = (key) => dialog.open && shown.key === key;

// Show a question in the dialog, and call its `act` when the user confirms. Resolve to the result of `act`, or to
// undefined if the user closes the dialog first. If `act` throws, the dialog shows the error and stays open.
//
// `verb` labels the confirm button. `is_required` hides Cancel. A question with a `key` starts a change, which closing
// the dialog cannot stop. `under_way` is the promise of that change, if it was started earlier.
export function confirm(question) {
  shown = question;
  set_text(element("confirm-title"), question.title);
  set_text(element("confirm-text"), question.text);
  set_text(element("proceed"), question.verb);
  element("token").value = token.get();
  show_state("asking");
  dialog.showModal();
  (token.get() && !question.is_required ? element("cancel") : element("token")).focus();
  return new Promise((done) => {
    // By the time of the answer, the dialog may show another question, which must not get this one's outcome.
    const is_shown = () => dialog.open && shown === question;
    const wait_for = async (answer) => {
      show_state("waiting");
      try {
        done(await answer);
        if (is_shown()) dialog.close();
      } catch (wrong) {
        if (is_shown()) show_state(can_retry(wrong) ? "asking" : "refused", wrong.message);
      }
    };
    form.onsubmit = (event) => {
      event.preventDefault();
      if (!element("proceed").hidden) wait_for(question.act());
    };
    // This event is queued, so it may belong to the question before.
    dialog.onclose = () => { if (!dialog.open) done(); };
    if (question.under_way) wait_for(question.under_way);
  });
}
element("cancel").addEventListener("click", () => dialog.close());

// Offer only the controls that work in this state: "asking", "waiting" for the answer, or "refused" for good.
function show_state(state, problem = "") {
  const can_confirm = state === "asking";
  const is_changing = state === "waiting" && Boolean(shown.key);
  set_text(element("problem"), problem);
  set_text(element("waiting"), is_changing ? "This is under way. It goes on if you close this dialog." : "Waiting for the console…");
  element("waiting").hidden = state !== "waiting";
  element("proceed").hidden = element("token").closest("label").hidden = !can_confirm;
  set_text(element("cancel"), can_confirm ? "Cancel" : "Close");
  element("cancel").hidden = Boolean(shown.is_required);
  // A control that was hidden has lost the focus.
  if (dialog.open) element(can_confirm ? "token" : "cancel").focus();
}

// Send a request with the access token in the dialog, and return the reply. Otherwise throw an error that says why not.
// The error has the `status` of the response, if there was one.
export async function request(path, body) {
  const typed = element("token").value;
  const response = await post(path, body, typed);
  // A mistyped token must not replace the one with which the page gets its updates.
  if (response.status !== 401) token.set(typed);
  return read_reply(response).catch((wrong) => { throw Object.assign(wrong, { status: response.status }); });
}

// Return whether an error of `request` is the console's verdict. After any other error, the outcome is unknown.
export const is_refusal = (wrong) => wrong.status >= 400 && wrong.status < 500;
const can_retry = (wrong) => !is_refusal(wrong) || wrong.status === 401;

// Helpers for building and updating the DOM. They insert data as text only, never as HTML.

export const element = (id) => document.getElementById(id);

// Return a new element with these properties and children.
export function create(tag, properties = {}, ...children) {
  const made = Object.assign(document.createElement(tag), properties);
  if (properties.textContent) set_text(made, properties.textContent);
  made.append(...children);
  return made;
}

// Return a table with a header and an empty body. The caption is for screen readers. Each item of `heads` describes a
// column as [title, CSS class].
export function create_table(caption, ...heads) {
  const head = create("tr", {}, ...heads.map(([text, className = ""]) => create("th", { scope: "col", textContent: text, className })));
  return create("table", {}, create("caption", { className: "unseen", textContent: caption }), create("thead", {}, head), create("tbody"));
}

// Set the text of an element. Invisible characters are replaced, because some alter the display. For example, U+202E
// reverses the text after it.
export function set_text(node, text) {
  const seen = String(text ?? "").replace(/\p{C}/gu, "\ufffd");
  if (node.textContent !== seen) node.textContent = seen;
}

// Fill the table body with one row per item. `cells(item)` returns the row's cells, as `set_cell` takes them.
// Existing rows are updated in place, so that they keep the focus and the text selection. A table with buttons needs
// `key(item, place)`, which identifies an item, so that a button never passes to another one.
export function set_rows(body, items, cells, key = (item, place) => place) {
  const focused = [...body.rows].find((row) => row.contains(document.activeElement));
  const earlier = Map.groupBy(body.rows, (row) => row.key);
  const rows = items.map((item, place) => earlier.get(key(item, place))?.shift() ?? create("tr", { key: key(item, place) }));
  for (const row of [...earlier.values()].flat()) row.remove();
  rows.forEach((row, place) => {
    row.item = items[place];
    if (body.rows[place] !== row) body.insertBefore(row, body.rows[place] ?? null);
    cells(row.item).forEach((cell, column) => set_cell(row.cells[column] ?? row.insertCell(), cell));
  });
  if (focused) keep_focus(focused, body);
}

// A row that moves or loses its button loses the focus. The row itself keeps the focus until it has a button again.
function keep_focus(row, body) {
  row.tabIndex = -1;
  const target = row.isConnected ? row.querySelector("button") ?? row : body.closest("[tabindex], dialog");
  target.focus({ preventScroll: true });
}

// `cell` is a string or an object {text, kind, colour, button}. `kind` is a CSS class, and `colour` adds a colour swatch.
// `button` makes the cell a button, and is its label for screen readers.
function set_cell(into, cell) {
  const { text = "", kind = "", colour, button } = typeof cell === "object" ? cell : { text: String(cell) };
  if (into.className !== kind) into.className = kind;
  if (button) {
    if (!into.firstElementChild) into.append(create("button", { type: "button" }));
    set_text(into.firstElementChild, text);
    if (into.firstElementChild.ariaLabel !== button) into.firstElementChild.ariaLabel = button;
  } else if (colour) {
    if (!into.firstElementChild) into.append(create("i", { className: "swatch" }), create("span"));
    into.firstElementChild.style.background = colour;
    set_text(into.lastElementChild, text);
  } else {
    set_text(into, text);
  }
}

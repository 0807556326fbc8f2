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

// Fill the table body with one row per item. `cells(item)` returns the row's cells. Each is a string or an object
// {text, kind, colour, button}. `kind` is a CSS class, and `colour` adds a colour swatch. `button` makes the cell a
// button, and is its label for screen readers.
// Existing rows are updated in place, so that they keep the focus and the text selection.
export function set_rows(body, items, cells) {
  while (body.rows.length > items.length) body.deleteRow(-1);
  items.forEach((item, number) => {
    const row = body.rows[number] ?? body.insertRow();
    row.item = item;
    cells(item).forEach((cell, column) => {
      const { text = "", kind = "", colour, button } = typeof cell === "object" ? cell : { text: String(cell) };
      const into = row.cells[column] ?? row.insertCell();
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
    });
  });
}

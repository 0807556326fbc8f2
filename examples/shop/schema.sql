CREATE TABLE items (
    id integer PRIMARY KEY,
    cents integer NOT NULL,
    stock integer NOT NULL,
    fence bigint NOT NULL DEFAULT 0
);

-- An order goes from 'unpaid' to 'paid' or 'cancelled', and from 'paid' to 'shipped' or 'sold out'.
CREATE TABLE orders (
    key text PRIMARY KEY,
    item integer NOT NULL,
    cents integer NOT NULL,
    state text NOT NULL DEFAULT 'unpaid',
    delivery text,
    created timestamptz NOT NULL DEFAULT now()
);
CREATE INDEX ON orders (state, item, created);

CREATE TABLE nights (began timestamptz NOT NULL, refunds integer NOT NULL);

-- The tables as release 9a46b5d created them, with a lease that has expired and two entries.
CREATE SCHEMA holdfast;
CREATE TABLE holdfast.cluster (is_only boolean PRIMARY KEY DEFAULT true CHECK (is_only), format integer NOT NULL,
    cluster_id text NOT NULL, last_epoch bigint NOT NULL DEFAULT 0, held_by uuid, held_until timestamptz);
CREATE TABLE holdfast.lease (client_id uuid NOT NULL, expires_at timestamptz NOT NULL, epoch bigint NOT NULL,
    replica bigint NOT NULL, name text NOT NULL, address text NOT NULL, heir bigint);
CREATE UNIQUE INDEX only_one_lease ON holdfast.lease ((client_id IS NOT NULL));
CREATE TABLE holdfast.log ("index" bigint PRIMARY KEY, epoch bigint NOT NULL, kind smallint NOT NULL,
    entry bytea NOT NULL);
CREATE TABLE holdfast.snapshot ("index" bigint PRIMARY KEY, epoch bigint NOT NULL, parts bigint NOT NULL,
    voters bigint[] NOT NULL);
CREATE TABLE holdfast.snapshot_part ("index" bigint NOT NULL, part bigint NOT NULL, bytes bytea NOT NULL,
    PRIMARY KEY ("index", part));
INSERT INTO holdfast.cluster (format, cluster_id, last_epoch) VALUES (1, 'cluster', 1);
INSERT INTO holdfast.lease VALUES ('00000000-0000-4000-8000-000000000009', '2020-01-01', 1, 9, 's9', '127.0.0.1:1', NULL);
INSERT INTO holdfast.log VALUES (1, 1, 1, decode('81a1769109', 'hex')), (2, 1, 0, '');

-- Gives a role what a holdfast server needs, and nothing else: a schema in which it may create tables. Run it as the
-- owner of the database, who need not be a superuser:
--
--     psql -v role=holdfast -v schema=holdfast -f postgres.sql DATABASE
--
-- The role must exist (CREATE ROLE holdfast LOGIN), and pg_hba.conf must let the servers in. Servers create their tables.
\set ON_ERROR_STOP on
GRANT CONNECT ON DATABASE :"DBNAME" TO :"role";
-- The schema stays with the owner of the database, because only a member of the role could give it away.
CREATE SCHEMA IF NOT EXISTS :"schema";
SELECT NOT (has_schema_privilege(:'role', :'schema', 'USAGE') AND has_schema_privilege(:'role', :'schema', 'CREATE'))
    AS lacks_rights \gset
\if :lacks_rights
GRANT USAGE, CREATE ON SCHEMA :"schema" TO :"role";
\endif

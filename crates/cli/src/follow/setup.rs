//! What the database must offer a follower: the SQL that sets it up, the checks at each start, and the cure for each refusal.

use larder_base::hash::murmur64a;
use larder_follow::Catalog;
use larder_follow::catalog::{self, Row};
use larder_marks::request::NAMES_MAX;
use postgres_protocol::escape::{escape_identifier, escape_literal};

use super::Subject;
use super::fault::Fault;
use super::postgres::{Error, Postgres};

/// The name under which the database lists the follower's connections.
const APPLICATION: &str = "larder_follow";
const VERSION_MIN: u32 = 140_000;
const SETUP_CURE: &str = "`larder follow URL --print-setup` prints the SQL that";

/// The defaults of a role or a database must not change what the follower's queries mean.
const SESSION: &str = "SET search_path = pg_catalog; SET jit = off; SET synchronous_commit = local; \
    SET default_transaction_isolation = 'read committed'; SET default_transaction_read_only = off";

/// A restart or a failover can turn positions back, and both change the start time.
const HISTORY: &str = "SELECT concat(extract(epoch FROM pg_postmaster_start_time()), ' ', oid) FROM pg_database WHERE datname = current_database()";

/// The output of `--print-setup`. It can run again, to publish the tables of later migrations.
pub fn script(subject: &Subject) -> String {
    let (role, publication) =
        (escape_literal(&subject.url.user), escape_literal(&subject.publication));
    format!(
        "\
-- Run this as a superuser in the database to follow, and again after a migration has added tables.

-- This takes effect when PostgreSQL restarts. On RDS and Aurora, set rds.logical_replication to 1 in the parameter group instead.
ALTER SYSTEM SET wal_level = logical;

DO $larder$
DECLARE
    follower CONSTANT name := {role};
    publication CONSTANT name := {publication};
    next_table regclass;
BEGIN
    -- The role needs no right on any table. Give it a password with psql's \\password.
    IF NOT EXISTS (SELECT FROM pg_roles WHERE rolname = follower) THEN
        EXECUTE format('CREATE ROLE %I LOGIN', follower);
    END IF;
    IF EXISTS (SELECT FROM pg_roles WHERE rolname = 'rds_replication') THEN
        EXECUTE format('GRANT rds_replication TO %I', follower);
    ELSE
        EXECUTE format('ALTER ROLE %I REPLICATION', follower);
    END IF;
    IF NOT EXISTS (SELECT FROM pg_publication WHERE pubname = publication) THEN
        EXECUTE format('CREATE PUBLICATION %I', publication);
    END IF;
    -- PostgreSQL refuses updates of a published table that has no replica identity, so such tables stay out.
    -- From version 18 on, it also refuses them if that identity has a generated column.
    FOR next_table IN
        SELECT t.oid FROM pg_class t
        WHERE t.oid >= 16384 AND t.relkind IN ('r', 'p') AND t.relpersistence = 'p' AND NOT t.relispartition
            AND t.relnamespace <> 'information_schema'::regnamespace
            AND t.oid NOT IN (SELECT prrelid FROM pg_publication_rel JOIN pg_publication p ON p.oid = prpubid WHERE pubname = publication)
            AND NOT EXISTS (
                SELECT FROM pg_class c
                LEFT JOIN pg_index i ON i.indrelid = c.oid AND i.indimmediate AND i.indisvalid
                    AND (c.relreplident = 'd' AND i.indisprimary OR c.relreplident = 'i' AND i.indisreplident)
                WHERE (c.oid = t.oid OR c.oid IN (SELECT relid FROM pg_partition_tree(t.oid)))
                    AND (i.indrelid IS NULL AND (c.relreplident <> 'f' OR c.relkind = 'p')
                        OR current_setting('server_version_num')::int >= 180000 AND EXISTS (
                            SELECT FROM pg_attribute WHERE attrelid = c.oid AND attgenerated <> '' AND NOT attisdropped
                                AND (c.relreplident = 'f' OR attnum = ANY (i.indkey)))))
    LOOP
        EXECUTE format('ALTER PUBLICATION %I ADD TABLE ONLY %s', publication, next_table);
    END LOOP;
END
$larder$;"
    )
}

impl Subject {
    /// Words an error of the database, with its cure.
    pub(super) fn explain(&self, error: Error) -> Fault {
        let (place, role) = (self.url.place(), escape_identifier(&self.url.user));
        let (code, message) = match error {
            Error::Io(error) => return Fault::passing(format!("Can't use {place}: {error}")),
            Error::Unfit(reason) => return Fault::lasting(format!("Can't use {place}: {reason}")),
            Error::Refused(code, message) => (code, message),
        };
        let cure = match code.as_str() {
            "28P01" => format!("Check the password, and that the role exists. {SETUP_CURE} creates it"),
            "28000" => format!("Check that pg_hba.conf admits the role to this database, and that the role exists. {SETUP_CURE} creates it"),
            "3D000" => "Check the database's name in the URL".to_owned(),
            "42501" if message.contains("pg_logical_emit_message") => {
                format!("Run GRANT EXECUTE on that function TO {role}")
            }
            "42501" => format!(
                "The role needs CONNECT on the database, and ALTER ROLE {role} REPLICATION, or on RDS and Aurora GRANT rds_replication TO {role}"
            ),
            "53400" => "Raise max_replication_slots by one for each follower, and restart PostgreSQL".to_owned(),
            "53300" if message.contains("max_wal_senders") => {
                "Raise max_wal_senders by one for each follower, and restart PostgreSQL".to_owned()
            }
            // A pooler refuses the parameter `replication`, or drops it, so that the server takes its commands for SQL.
            "08P01" | "42601" | "0A000" => {
                "If a pooler such as PgBouncer or RDS Proxy is in between, give the follower the address of the database itself".to_owned()
            }
            _ => return Fault::passing(format!("{place} says: {message}")),
        };
        Fault::lasting(format!("{place} says: {message}. {cure}"))
    }

    /// Opens a connection, and returns it with the history of the server that it has reached.
    pub(super) fn connect(&self, is_stream: bool) -> Result<(Postgres, u64), Fault> {
        let parameters = [("application_name", APPLICATION), ("replication", "database")];
        let wanted = parameters.get(..1 + usize::from(is_stream)).unwrap_or_default();
        let mut database = Postgres::connect(&self.url, wanted).map_err(|it| self.explain(it))?;
        let [history] = self.ask(&mut database, &format!("{SESSION}; {HISTORY}"))?;
        Ok((database, murmur64a(history.as_bytes(), 0)))
    }

    /// Runs statements, and returns the last row, with NULL as the empty string.
    pub(super) fn ask<const N: usize>(
        &self,
        database: &mut Postgres,
        sql: &str,
    ) -> Result<[String; N], Fault> {
        let row = database.query(sql).map_err(|it| self.explain(it))?.pop().unwrap_or_default();
        let fields: Vec<String> = row.into_iter().map(Option::unwrap_or_default).collect();
        fields.try_into().map_err(|_| self.confusion())
    }

    /// The fault of a reply that makes no sense.
    pub(super) fn confusion(&self) -> Fault {
        Fault::passing(format!(
            "{} has sent something that the follower cannot read",
            self.url.place()
        ))
    }

    /// Checks the settings and the publication.
    pub(super) fn check(&self, database: &mut Postgres) -> Result<(), Fault> {
        let (place, name) = (self.url.place(), escape_identifier(&self.publication));
        let sql = format!(
            "SELECT current_setting('server_version_num'), pg_is_in_recovery(), current_setting('wal_level'), \
            current_setting('synchronous_standby_names'), puballtables, pubinsert AND pubupdate AND pubdelete AND pubtruncate \
            FROM (SELECT) AS one LEFT JOIN pg_publication ON pubname = {}",
            escape_literal(&self.publication)
        );
        let [version, is_standby, wal_level, standbys, has_all_tables, has_all_changes] =
            self.ask(database, &sql)?;
        let reason = match () {
            () if version.parse().is_ok_and(|it: u32| it < VERSION_MIN) => {
                format!("{place} is older than version 14, which the follower needs")
            }
            // It may be about to be promoted, or a name may still lead to the former primary.
            () if is_standby == "t" => {
                return Err(Fault::passing(format!(
                    "{place} is a standby, and the follower needs the primary"
                )));
            }
            () if wal_level != "logical" => format!(
                "{place} has wal_level = {wal_level}. Run ALTER SYSTEM SET wal_level = logical, and restart it. On RDS and Aurora, set rds.logical_replication to 1 in the parameter group, and reboot"
            ),
            () if has_all_tables.is_empty() => {
                format!(
                    "{place} has no publication {name} in this database. {SETUP_CURE} creates it"
                )
            }
            () if has_all_tables == "t" => format!(
                "The publication {name} is FOR ALL TABLES, which makes updates of every table without a key fail. Drop it. {SETUP_CURE} lists the tables instead"
            ),
            () if has_all_changes != "t" => format!(
                "The publication {name} leaves out some changes. Run ALTER PUBLICATION {name} SET (publish = 'insert, update, delete, truncate')"
            ),
            () => return self.check_standbys(&standbys),
        };
        Err(Fault::lasting(reason))
    }

    /// Refuses a value of `synchronous_standby_names` under which commits would wait for the follower.
    pub(super) fn check_standbys(&self, names: &str) -> Result<(), Fault> {
        let mut words = names.split(|it: char| it.is_whitespace() || ",()\"".contains(it));
        match words.any(|it| it == "*" || it.eq_ignore_ascii_case(APPLICATION)) {
            true => Err(Fault::lasting(format!(
                "{} has synchronous_standby_names = '{names}', so its commits could wait for the follower, which therefore stays disconnected. List the real standbys by name there",
                self.url.place()
            ))),
            false => Ok(()),
        }
    }

    /// Reads the followed tables.
    pub(super) fn catalog(&self, database: &mut Postgres) -> Result<Catalog, Fault> {
        let rows = database
            .query(&catalog::query(&escape_literal(&self.publication)))
            .map_err(|it| self.explain(it))?;
        let rows = rows
            .into_iter()
            .map(Row::parse)
            .collect::<Option<_>>()
            .ok_or_else(|| self.confusion())?;
        let catalog = Catalog::new(&self.source, rows);
        let names = catalog.known().pairs().len();
        match names > NAMES_MAX {
            true => Err(Fault::lasting(format!(
                "The publication has over {NAMES_MAX} tables and indexed columns. Drop the tables from it that no cached value depends on"
            ))),
            false => Ok(catalog),
        }
    }
}

//! What one client may use. `docs/reference/serving.md` lists the same numbers.

use std::time::Duration;

/// Logged-in connections and event streams together.
pub(crate) const CONNECTIONS_MAX: usize = 100;
/// Beyond that, a role may still have this many.
pub(crate) const ROLE_RESERVE: usize = 5;
/// The reserves of all roles.
pub(crate) const RESERVE_MAX: usize = 100;
/// Connections that haven't logged in yet. The oldest makes room for a new one.
pub(crate) const LOGINS_MAX: usize = 200;
pub(crate) const LOGIN_TIMEOUT: Duration = Duration::from_secs(10);
pub(crate) const LOGIN_MESSAGE_BYTES_MAX: usize = 10_000;
pub(crate) const MESSAGE_BYTES_MAX: usize = 1 << 20;
pub(crate) const SQL_BYTES_MAX: usize = 256 << 10;
/// Levels of parentheses and brackets.
pub(crate) const NESTING_MAX: usize = 40;
/// Tokens that may form one branch of a syntax tree, as in `a OR b OR …`.
pub(crate) const CHAIN_TOKENS_MAX: usize = 2000;
/// The same for `a + b + …`. The time to plan it grows faster than its length, and planning can't be canceled.
pub(crate) const TERM_TOKENS_MAX: usize = 250;
pub(crate) const STATEMENT_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a read waits for the writes of `tiderace.after`.
pub(crate) const WRITE_WAIT: Duration = Duration::from_secs(25);
/// The value of `tiderace.after`. A set of GTIDs grows with each server that has been the primary.
pub(crate) const AFTER_BYTES_MAX: usize = 16 << 10;
/// How long a transaction or a cursor may keep a version of the views in memory.
pub(crate) const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a client may accept no bytes of its result.
pub(crate) const WRITE_TIMEOUT: Duration = Duration::from_secs(30);
/// One encoded row.
pub(crate) const ROW_BYTES_MAX: usize = 32 << 20;
pub(crate) const COLUMNS_MAX: usize = 8192;
/// Per connection; more than pgx (512) and JDBC (256) cache.
pub(crate) const PREPARED_MAX: usize = 1000;
/// The SQL of one connection's prepared statements.
pub(crate) const PREPARED_BYTES_MAX: usize = 1 << 20;
/// The estimated size of the plans that all connections keep. Further statements are planned whenever they run.
pub(crate) const PLAN_BYTES_MAX: usize = 64 << 20;
/// Cursors and portals per connection.
pub(crate) const CURSORS_MAX: usize = 32;
pub(crate) const SAVEPOINTS_MAX: usize = 1000;
/// A setting's value, or the name of a statement, cursor or savepoint.
pub(crate) const NAME_BYTES_MAX: usize = 256;

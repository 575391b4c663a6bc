//! What a client can learn about the job. Everything here leaves out the views that its role may not read.

mod connections;
mod definitions;
mod functions;
mod information_schema;
pub(crate) mod interpreter;
mod objects;
mod pg_catalog;
mod relations;
pub(crate) mod scope;
pub(crate) mod show;
mod table;
mod value;

use std::sync::Arc;
use std::time::Duration;

use tiderace_access::Login;
use tiderace_base::error::Code;
use tiderace_views::ViewInfo;

use self::definitions::Definition;
use self::objects::Objects;
pub(crate) use self::relations::quote_name;
use self::value::Row;
use crate::activity::{Activities, Listed, Work};
use crate::backends::Backends;
use crate::error::{Error, Result};
use crate::job::{Run, run_ended};
use crate::settings::Settings;
use crate::sql::command::{Name, Query};

/// Lets subscribers receive the last checkpoint of a run, whose token is the one that resumes.
const DRAIN_TIME: Duration = Duration::from_secs(1);

#[derive(Clone)]
pub(crate) struct Catalog {
    pub run: Arc<Run>,
    pub login: Login,
    pub settings: Settings,
    pub process_id: i32,
    pub transaction_id: i64,
    /// Whether the current query lists materialized views: it names `pg_matviews`, or asks for their kind and not for that of
    /// ordinary views. One that reads their columns doesn't count, as tools add those to the ones in `information_schema`.
    pub lists_matviews: bool,
    pub activities: Activities,
    pub backends: Arc<Backends>,
}

impl Catalog {
    pub fn for_query(&self, query: &Query) -> Self {
        let names = |name: &str| query.words.iter().any(|word| word == name);
        let asks_for_kind = query.letters.contains(&'m') && !query.letters.contains(&'v') && !names("pg_attribute");
        let is_allowed = self.settings.get("tiderace.pg_matviews") == "on";
        Self { lists_matviews: is_allowed && (names("pg_matviews") || asks_for_kind), ..self.clone() }
    }

    pub fn views(&self) -> impl Iterator<Item = &ViewInfo> {
        self.run.views.list().iter().filter(|view| self.login.may_select(&view.name))
    }

    pub fn view(&self, name: &Name) -> Result<&ViewInfo> {
        let view = name.find(self.run.views.list(), |view| &view.name).ok_or_else(|| {
            Error::new(Code::UnknownView, format!("materialized view '{}' does not exist", name.text))
                .hint("SHOW VIEWS lists them")
        })?;
        self.login.require_select(&view.name)?;
        Ok(view)
    }

    /// Lists work of this client in `SHOW CLIENTS`.
    pub fn begin(&self, work: Work) -> Listed {
        self.activities.begin(self.login.role(), work)
    }

    /// Completes when the client must be disconnected.
    pub async fn closed(&self) -> Error {
        let ended = async {
            self.run.ended.cancelled().await;
            tokio::time::sleep(DRAIN_TIME).await;
        };
        tokio::select! {
            reason = self.login.revoked() => Error::from(reason).fatal(),
            () = ended => run_ended(),
        }
    }
}

fn rows(objects: &Objects, table: &Definition) -> Vec<Row> {
    let rows = if table.schema == "pg_catalog" { pg_catalog::rows } else { information_schema::rows };
    rows(objects, table.name).into_iter().map(|cells| table.row(cells)).collect()
}

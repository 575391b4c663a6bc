//! The changes of a view as rows: `tr_time`, `tr_diff`, with `PROGRESS` also `tr_progress` and `tr_token`, then its columns.

use std::sync::Arc;
use std::time::Duration;

use arrow::array::{ArrayRef, BooleanArray, Int64Array, RecordBatch, StringArray, new_null_array};
use arrow::datatypes::{DataType, Field, Schema, SchemaRef};
use datafusion::common::ScalarValue;
use futures::{StreamExt, stream};
use tiderace_base::error::Diagnostic;
use tiderace_views::{Change, Read, Rows, Start, Statement, Subscription};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use crate::activity::{Listed, Work};
use crate::catalog::Catalog;
use crate::error::Result;
use crate::job::run_ended;
use crate::sql::command::Subscribe;

/// How long after the views' end the server may take to end a run that has failed.
const OUTCOME_WAIT: Duration = Duration::from_secs(1);

/// A subscription that ends with an error unless the job has finished.
pub(crate) struct Changes {
    pub subscription: Subscription,
    ended: CancellationToken,
    _listed: Listed,
}

impl Changes {
    pub fn new(subscription: Subscription, catalog: &Catalog, view: &str) -> Self {
        Self { subscription, ended: catalog.run.replaced.clone(), _listed: catalog.begin(Work::Subscription(view.to_owned())) }
    }

    pub fn schema(&self) -> &SchemaRef {
        self.subscription.schema()
    }

    /// Cancel-safe.
    pub async fn next(&mut self) -> std::result::Result<Option<Change>, Diagnostic> {
        let change = self.subscription.next().await?;
        if change.is_none() && timeout(OUTCOME_WAIT, self.ended.cancelled()).await.is_ok() {
            return Err(run_ended().diagnostic);
        }
        Ok(change)
    }
}

pub(crate) async fn start(
    catalog: &Catalog,
    request: &Subscribe,
    filter: Option<(Statement, Vec<ScalarValue>)>,
) -> Result<Changes> {
    let (read, start) = match &request.after {
        Some(token) => (Read::Committed, Start::After(token.clone())),
        None => (catalog.settings.read(), if request.has_snapshot { Start::Snapshot } else { Start::Now }),
    };
    let views = &catalog.run.views;
    let view = catalog.view(&request.view)?;
    let subscription = match filter {
        Some((query, values)) => views.subscribe_to_rows(&query, values, read, start).await?,
        None => views.subscribe(&view.name, read, start).await?,
    };
    Ok(Changes::new(subscription, catalog, &view.name))
}

pub(crate) fn schema(view: &Schema, has_progress: bool) -> SchemaRef {
    let mut added = vec![("tr_time", DataType::Int64), ("tr_diff", DataType::Int64)];
    if has_progress {
        added.extend([("tr_progress", DataType::Boolean), ("tr_token", DataType::Utf8)]);
    }
    let added = added.into_iter().map(|(name, data_type)| Field::new(name, data_type, true));
    let own = view.fields().iter().map(|field| Field::clone(field).with_nullable(true));
    Arc::new(Schema::new(added.chain(own).collect::<Vec<_>>()))
}

pub(crate) fn rows(subscription: Changes, has_progress: bool) -> Rows {
    let schema = schema(subscription.schema(), has_progress);
    let batches = stream::try_unfold((subscription, schema), move |(mut subscription, schema)| async move {
        while let Some(change) = subscription.next().await? {
            if has_progress || matches!(change, Change::Rows { .. }) {
                let columns = columns(change, subscription.schema(), has_progress);
                let batch = RecordBatch::try_new(schema.clone(), columns).map_err(Diagnostic::internal)?;
                return Ok(Some((batch, (subscription, schema))));
            }
        }
        Ok(None)
    });
    batches.boxed()
}

fn columns(change: Change, view: &Schema, has_progress: bool) -> Vec<ArrayRef> {
    let is_progress = matches!(change, Change::Progress { .. });
    let (time, diffs, token, values) = match change {
        Change::Rows { time, rows, diffs } => (time, diffs, None, rows.columns().to_vec()),
        Change::Progress { time, token } => {
            (time, vec![0], token, view.fields().iter().map(|field| new_null_array(field.data_type(), 1)).collect())
        }
    };

    let count = diffs.len();
    let mut columns: Vec<ArrayRef> =
        vec![Arc::new(Int64Array::from_value(time as i64, count)), Arc::new(Int64Array::from(diffs))];
    if has_progress {
        columns.push(Arc::new(BooleanArray::from(vec![is_progress; count])));
        columns.push(Arc::new(StringArray::from(vec![token.as_deref(); count])));
    }
    columns.extend(values);
    columns
}

//! From a job's SQL to a [`JobPlan`]: a graph to run, views to read, texts to print. Start with [`Planner`].
//!
//! Everything is planned before anything is opened: a job that cannot run as written is rejected here, with all its errors.

pub use crate::batch::view_query::ViewQuery;
pub use crate::edit::databases::TableCheck;
#[doc(hidden)]
pub use crate::edit::databases::TableStatus;
pub use crate::edit::{OperatorVerdict, PreviousJob, RestoreOptions, RestorePlan, Verdict};
pub use crate::explain::ExplainFormat;
pub use crate::explain::analyze::Analysis;
pub use crate::job::planner::Planner;
pub use crate::job::results::QueryResult;
pub use crate::job::{JobPlan, JobTable};
#[allow(deprecated, reason = "released paths")]
pub use crate::legacy::plan::{PlanOptions, definition, definition_in, definition_with, plan, plan_for, plan_in, plan_with};
pub use crate::settings::edition::Edition;
pub use crate::settings::resync::ResyncRequest;
pub use crate::settings::version::{PlanRule, PlanVersion};
pub use crate::settings::{AggregatePhases, LengthPolicy, OnError, SETTINGS, Settings, ViewSharing};
#[doc(hidden)]
pub use crate::stream::program::Program;
pub use crate::stream::program::WrapSource;
pub use crate::user_functions::rust::{FunctionError, RustFunction, TableRows};

/// Queries of a server's clients.
#[doc(hidden)]
pub mod served {
    pub use tiderace_functions::postgres;

    pub use crate::batch::parameters::parameter_index;
    pub use crate::batch::served::{
        Adapt, CLIENT_TEXT, Dialect, PlannedQuery, QueryPlanner, Resolve, column_name, describe_node, query_error,
    };
    pub use crate::bind::text_types::{Kind, TextDialect, change_columns, infer};
    pub use crate::optimize::budget::Budget;
    pub use crate::parse::expressions::literals::array_values;
}

/// Batch queries over the current contents of files and tables.
pub mod batch {
    pub use crate::batch::answer::Answer;
    pub use crate::batch::reading::Reading;
    pub use crate::batch::{BatchOptions, BatchSession, BatchStatement, Reply};
}

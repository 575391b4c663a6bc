//! The table of codes. A code never changes its meaning; a code that is no longer used is not reused.

use std::fmt;

/// Who has to act on a problem.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Class {
    /// The user: the SQL, the manifest or the data are wrong.
    User,
    /// Nobody yet: a retry may succeed.
    Retryable,
    /// The job can't continue.
    Fatal,
}

macro_rules! codes {
    ($($(#[$doc:meta])* $name:ident = $number:literal, $class:ident, $title:literal;)*) => {
        /// A kind of problem, `TR-nnnn`. Ranges: 1000 SQL text and names, 1500 unsupported features and streaming properties,
        /// 2000 rows at run time, 3000 connectors and formats, 4000 storage, 5000 several workers, 6000 serving,
        /// 7000 configuration and command line, 9000 internal errors.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
        #[repr(u16)]
        pub enum Code {
            $(#[doc = $title] $(#[$doc])* $name = $number,)*
        }

        impl Code {
            /// Every code, in ascending order.
            pub const ALL: &'static [Self] = &[$(Self::$name),*];

            /// The code with this number.
            #[must_use]
            pub fn from_number(number: u16) -> Option<Self> {
                match number { $($number => Some(Self::$name),)* _ => None }
            }

            /// Who has to act.
            #[must_use]
            pub fn class(self) -> Class {
                match self { $(Self::$name => Class::$class,)* }
            }

            /// The title of its page.
            #[must_use]
            pub fn title(self) -> &'static str {
                match self { $(Self::$name => $title,)* }
            }
        }
    };
}

// Keep sorted by number. Each has a page docs/errors/TR-nnnn.md and a test that reaches it.
codes! {
    // --- SQL: syntax, names, types
    Syntax = 1000, User, "Syntax error";
    UnknownTable = 1001, User, "Unknown table or view";
    UnknownColumn = 1002, User, "Unknown column";
    UnknownFunction = 1003, User, "Unknown function or overload";
    DuplicateName = 1004, User, "Duplicate name";
    AmbiguousName = 1005, User, "Ambiguous name";
    TypeMismatch = 1006, User, "Type mismatch";
    UnknownType = 1007, User, "Unknown or invalid type";
    ColumnCount = 1008, User, "Query columns do not match the target";
    InvalidArgument = 1009, User, "Invalid argument";
    UnboundVariable = 1010, User, "Undefined variable";
    NothingToRun = 1011, User, "Nothing to run";
    NotGrouped = 1012, User, "Column is neither grouped nor aggregated";
    StillInUse = 1013, User, "Object is still in use";
    InvalidFunction = 1014, User, "Invalid function definition";
    UnknownConnection = 1015, User, "Unknown connection";
    // --- SQL: unsupported features, streaming properties
    Unsupported = 1500, User, "Unsupported SQL";
    UnsupportedJoin = 1501, User, "Unsupported join or subquery";
    UnsupportedSession = 1502, User, "Unsupported session window";
    UnsupportedOver = 1503, User, "Unsupported OVER window";
    UnsupportedOrder = 1504, User, "Unsupported ORDER BY or LIMIT on a stream";
    NoTimeAttribute = 1510, User, "Window requires a time column with a watermark";
    InvalidWindow = 1511, User, "Invalid window size";
    EmitMisplaced = 1512, User, "Misplaced EMIT clause";
    EmitNotPossible = 1513, User, "EMIT mode does not apply to this query";
    SinkKind = 1514, User, "Sink does not accept updates or deletes";
    UnboundedState = 1515, User, "Unbounded state";
    NonDeterministic = 1516, User, "Non-deterministic function on updating input";
    UnsupportedSetting = 1517, User, "Unknown setting";
    UnsupportedJavaClass = 1518, User, "Java classes are not supported";
    UnknownHint = 1519, User, "Unknown hint or hint target";
    NoRetraction = 1520, User, "Function does not support retractions";
    OtherInFlink = 1521, User, "Expression behaves differently in Flink";
    NoRowOrder = 1522, User, "Rows have no order";
    QueryTooLarge = 1525, User, "Query is too large";
    EarlierPlanVersion = 1526, User, "Job uses an earlier plan version";
    SettingWithoutEffect = 1527, User, "Flink setting has no effect";
    ReadsOwnOutput = 1528, User, "Job reads a table that it writes";
    ChangedMeaning = 1529, User, "Statement had another meaning in an earlier plan version";
    InvalidTimeJoin = 1540, User, "Invalid ASOF, temporal or lookup join";
    InvalidPattern = 1550, User, "Invalid MATCH_RECOGNIZE clause";
    // --- rows at run time
    RowExpression = 2000, User, "Expression failed on a row";
    Overflow = 2001, User, "Value out of range";
    DivisionByZero = 2002, User, "Division by zero";
    InvalidCast = 2003, User, "Invalid cast";
    NullEventTime = 2004, User, "Missing event time";
    FutureEventTime = 2005, User, "Event time is too far in the future";
    NegativeWeight = 2006, Fatal, "Retraction of an unknown row";
    LateRow = 2007, User, "Late row";
    DuplicateKey = 2008, User, "Duplicate key";
    MemoryExceeded = 2009, Fatal, "State exceeds the memory limit";
    ValueTooLong = 2010, User, "Value too long for its column";
    CrossJoinTooLarge = 2020, User, "Cross join is too large";
    SubqueryRows = 2021, User, "Scalar subquery returned more than one row";
    LookupTooLarge = 2030, User, "Lookup table exceeds its memory limit";
    FunctionFailed = 2040, User, "User function failed";
    PatternFailed = 2050, User, "Pattern matching cannot continue";
    // --- connectors and formats
    UnknownConnector = 3000, User, "Unknown connector";
    UnknownFormat = 3001, User, "Unknown format";
    UnknownOption = 3002, User, "Unknown option";
    InvalidOption = 3003, User, "Invalid option value";
    MissingOption = 3004, User, "Missing option";
    UnsupportedSchema = 3005, User, "Schema not supported by the connector or format";
    SourceUnavailable = 3006, Retryable, "Cannot read from source";
    SinkUnavailable = 3007, Retryable, "Cannot write to sink";
    PathNotFound = 3008, User, "No such file or folder";
    SinkPoisoned = 3009, Fatal, "Sink failed to persist its data";
    OutputNotKept = 3010, User, "Output is written to temporary storage";
    NoColumns = 3011, User, "Cannot infer columns from files";
    SinkNotFenced = 3012, User, "Sink cannot fence earlier runs";
    BadRecord = 3100, User, "Malformed record";
    BadUtf8 = 3101, User, "Invalid text encoding";
    RecordTooLong = 3102, User, "Record too long";
    MissingField = 3103, User, "Missing field";
    ExtraField = 3104, User, "Unknown field";
    FieldType = 3105, User, "Field type mismatch";
    FieldRange = 3106, User, "Field value out of range";
    CorruptFile = 3107, User, "Corrupt file";
    PartialRow = 3108, User, "Incomplete row in change event";
    UntoldEncoding = 3109, User, "Ambiguous value encoding";
    UnknownTopic = 3200, User, "Unknown topic";
    RecordsGone = 3201, User, "Records were deleted before they were read";
    BrokerRefuses = 3202, User, "Broker rejected the login or request";
    SinkFenced = 3203, User, "Sink was written by another instance of the job";
    UnknownCommit = 3204, User, "Commit outcome is unknown";
    RegistryRefused = 3250, User, "Schema registry rejected the request";
    UnusableSchema = 3251, User, "Record refers to an unusable schema";
    NotOfSchema = 3252, User, "Value does not match the output schema";
    DatabaseRefused = 3270, User, "Database rejected the login or statement";
    CaptureNotSetUp = 3271, User, "Database is not configured for change data capture";
    ChangesGone = 3272, User, "Required changes are no longer in the database";
    CapturedTableChanged = 3273, User, "Captured table was truncated, dropped or altered";
    CommitMismatch = 3274, User, "Database and checkpoint disagree on the last commit";
    TableRefused = 3275, User, "Target refused a table of a copied database";
    TableUnsupported = 3300, User, "Lake table uses an unsupported feature";
    TableChanged = 3301, User, "Lake table was replaced or changed incompatibly";
    SnapshotGone = 3302, User, "Snapshot is not in the lake table";
    TableCorrupt = 3303, User, "Corrupt lake table metadata";
    CatalogRefused = 3304, User, "Catalog rejected the login or request";
    TableMismatch = 3305, User, "Declaration does not match the lake table";
    PreparedFilesGone = 3306, User, "Files were deleted before their commit";
    HttpRefused = 3350, User, "HTTP server rejected the request";
    // --- storage
    StateCorrupt = 4000, Fatal, "Corrupt state";
    StateUnavailable = 4001, Retryable, "Cannot read or write state";
    CheckpointMismatch = 4002, User, "Checkpoint does not match the job";
    CheckpointDamaged = 4003, Fatal, "Corrupt checkpoint";
    CheckpointFailed = 4004, Retryable, "Cannot read or write checkpoints";
    CheckpointUnsupported = 4005, User, "Job and checkpoint settings do not match";
    CheckpointTooLarge = 4010, User, "Checkpoint is too large";
    SavepointFailed = 4011, Retryable, "Cannot write or read the savepoint";
    OutputRepeats = 4012, User, "Restore would repeat output";
    CheckpointsInUse = 4013, User, "Checkpoint directory belongs to another job";
    CheckpointStoreUnavailable = 4014, Retryable, "Checkpoint store is unavailable";
    CheckpointInFuture = 4015, User, "Checkpoint is ahead of the clock";
    ReplayImpossible = 4016, User, "Input cannot be read again";
    // --- several workers
    RunInterrupted = 5000, Retryable, "Run interrupted by another worker";
    PeerMismatch = 5001, User, "Worker belongs to another job, build or plan";
    BadFrame = 5002, Retryable, "Corrupt or oversized message between workers";
    StateLost = 5003, Fatal, "Worker volume is empty or outdated";
    NeedsOneWorker = 5004, User, "Job cannot run on several workers";
    InputDiffers = 5005, Retryable, "Workers see different input";
    RaftFailed = 5006, Fatal, "Cannot read or write the Raft log";
    // --- serving
    LoginFailed = 6000, User, "Login failed";
    PermissionDenied = 6001, User, "Permission denied";
    ReadOnly = 6002, User, "Statement is not allowed on a running job";
    ClientLimit = 6003, User, "Client exceeded a limit";
    QueryCanceled = 6004, User, "Statement was canceled";
    ViewNotServed = 6005, Retryable, "View is not being served";
    HistoryGone = 6006, User, "Changes are no longer available";
    IngestUnavailable = 6007, Retryable, "Table cannot accept rows now";
    IngestLogFailed = 6008, Fatal, "Cannot read or write a webhook table's log";
    AcknowledgedRowsMissing = 6009, User, "Start would lose acknowledged rows";
    // --- configuration, command line
    InvalidManifest = 7000, User, "Invalid manifest";
    FileUnreadable = 7001, User, "Cannot read file";
    InvalidConfig = 7002, User, "Invalid configuration value";
    UnknownConfig = 7003, User, "Unknown configuration key";
    UnknownView = 7004, User, "Unknown materialized view";
    NotEnoughCores = 7005, User, "Not enough cores";
    UnknownSecret = 7010, User, "Unknown secret";
    WorkDirectory = 7011, Retryable, "Cannot use the working directory";
    Certificates = 7012, User, "Invalid certificates";
    PortUnavailable = 7013, Retryable, "Cannot listen on port";
    WrongEpoch = 7014, User, "Request for another deployment of the job";
    BadRequest = 7015, User, "Invalid request";
    StaleOperator = 7016, User, "Command from a former leader";
    InputClosed = 7020, User, "Input is closed";
    OutputTaken = 7021, User, "Output already has a subscriber";
    InvalidTest = 7030, User, "Invalid test file";
    // --- internal errors
    Internal = 9000, Fatal, "Internal error";
    Datafusion = 9001, Fatal, "Unclassified planner error";
}

impl fmt::Display for Code {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "TR-{:04}", *self as u16)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn codes_are_ascending_and_unique() {
        assert!(Code::ALL.windows(2).all(|pair| (pair[0] as u16) < pair[1] as u16));
    }
}

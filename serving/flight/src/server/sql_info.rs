//! The answer to `GetSqlInfo`: what the server is, and which SQL it takes.

use std::ops::RangeInclusive;
use std::sync::Arc;

use arrow::array::{
    Array, ArrayRef, BooleanArray, Int32Array, Int32Builder, Int64Array, ListBuilder, MapBuilder, MapFieldNames, RecordBatch,
    StringArray, StringBuilder, UInt32Array, UnionArray, new_empty_array,
};
use arrow::compute::concat;
use arrow::datatypes::{DataType, Field, UnionFields};
use arrow::error::ArrowError;

use self::Info::{Flag, Long, NoConversions, Number, Text, Texts};

/// The numbers of the enums `SqlSupportedCaseSensitivity`, `SqlNullOrdering` and `SqlSupportedTransaction`.
const CASE_UNKNOWN: i32 = 0;
const CASE_INSENSITIVE: i32 = 1;
const NULLS_SORTED_HIGH: i32 = 0;
const NO_TRANSACTIONS: i32 = 0;

#[derive(Clone, Copy)]
enum Info {
    Text(&'static str),
    Flag(bool),
    /// A value of an enum, or a set of them as bits.
    Number(i32),
    /// Separated by blanks.
    Texts(&'static str),
    Long(i64),
    /// An empty map of types.
    NoConversions,
}

/// By their numbers in the enum `SqlInfo`.
const INFOS: &[(u32, Info)] = &[
    (0, Text("Tiderace")),                                     // server name
    (1, Text(env!("CARGO_PKG_VERSION"))),                      // server version
    (2, Text(arrow::ARROW_VERSION)),                           // Arrow version
    (3, Flag(true)),                                           // read-only
    (4, Flag(true)),                                           // SQL
    (5, Flag(false)),                                          // Substrait
    (8, Number(NO_TRANSACTIONS)),                              // transaction calls
    (9, Flag(false)),                                          // cancel calls
    (10, Flag(false)),                                         // bulk ingestion
    (500, Flag(false)),                                        // DDL for catalogs
    (501, Flag(false)),                                        // DDL for schemas
    (502, Flag(false)),                                        // DDL for tables
    (503, Number(CASE_INSENSITIVE)),                           // letter case of names
    (504, Text("\"")),                                         // quote of names
    (505, Number(CASE_UNKNOWN)),                               // letter case of quoted names, for which the enum has no value
    (506, Flag(true)),                                         // all listed tables can be read
    (507, Number(NULLS_SORTED_HIGH)),                          // order of NULL
    (508, Texts("ILIKE LIMIT OFFSET QUALIFY SHOW SUBSCRIBE")), // keywords beyond the standard's
    (509, Texts("ABS ACOS ASIN ATAN ATAN2 CEILING COS COT DEGREES EXP FLOOR LOG10 MOD PI POWER RADIANS ROUND SIGN SIN SQRT TAN")),
    (510, Texts("ASCII CHAR_LENGTH CONCAT LCASE LEFT LENGTH LOCATE LTRIM REPEAT REPLACE RIGHT RTRIM SUBSTRING UCASE")),
    (511, Texts("IFNULL")),
    (512, Texts("CURRENT_DATE CURRENT_TIMESTAMP DAYNAME EXTRACT MONTHNAME NOW TIMESTAMPADD TIMESTAMPDIFF")),
    (513, Text("\\")),       // escape in search patterns
    (514, Text("")),         // further characters in names
    (515, Flag(true)),       // column aliases
    (516, Flag(true)),       // NULL plus a value is NULL
    (517, NoConversions),    // CONVERT
    (518, Flag(true)),       // table aliases
    (519, Flag(false)),      // these must differ from the tables' names
    (520, Flag(true)),       // expressions in ORDER BY
    (521, Flag(true)),       // ORDER BY what isn't selected
    (522, Number(0b11)),     // GROUP BY what isn't selected
    (523, Flag(true)),       // LIKE … ESCAPE
    (524, Flag(true)),       // NOT NULL columns
    (525, Number(0)),        // ODBC's grammars, which all include writes
    (526, Number(0)),        // levels of SQL-92, likewise
    (527, Flag(false)),      // integrity constraints
    (528, Number(0b110)),    // limited and full outer joins
    (529, Text("schema")),   // term for a schema
    (530, Text("function")), // term for a procedure
    (531, Text("database")), // term for a catalog
    (532, Flag(true)),       // a catalog comes first in a name
    (533, Number(0)),        // schemas in DDL and procedure calls
    (534, Number(0)),        // catalogs in these
    (535, Number(0)),        // positioned updates
    (536, Flag(false)),      // SELECT FOR UPDATE
    (537, Flag(false)),      // stored procedures
    (538, Number(0b1111)),   // subqueries in comparisons, EXISTS, IN and ANY
    (539, Flag(true)),       // correlated subqueries
    (540, Number(0b11)),     // UNION and UNION ALL
    (556, Flag(true)),       // the size of a row includes its large values
    (562, Long(0)),          // default isolation: none
    (563, Flag(false)),      // transactions
    (564, Number(0b1)),      // isolation levels: none
    (565, Flag(false)),      // DDL commits a transaction
    (566, Flag(false)),      // DDL is ignored in a transaction
    (567, Number(0b10)),     // results are read forward only
    (572, Flag(false)),      // batch updates
    (573, Flag(false)),      // savepoints
    (574, Flag(false)),      // named parameters
    (575, Flag(false)),      // locators update a copy
    (576, Flag(false)),      // call syntax for functions
];

/// The numbers of the limits on names, literals, columns and the like. Each is 0, for none or an unknown one.
const LIMITS: [RangeInclusive<u32>; 2] = [541..=555, 557..=561];

/// The values with these numbers, or all if none is named.
pub(super) fn list(wanted: &[u32]) -> Result<RecordBatch, ArrowError> {
    let limits = LIMITS.into_iter().flatten().map(|number| (number, Long(0)));
    let all = INFOS.iter().copied().chain(limits);
    let infos = Vec::from_iter(all.filter(|(number, _)| wanted.is_empty() || wanted.contains(number)));

    let fields = value_fields();
    let mut children = Vec::from_iter(fields.iter().map(|field| new_empty_array(field.data_type())));
    let mut type_ids = Vec::new();
    let mut offsets = Vec::new();
    for (_, info) in &infos {
        let (type_id, value) = info.value()?;
        let child = &mut children[usize::from(type_id)];
        type_ids.push(type_id.cast_signed());
        offsets.push(child.len() as i32);
        *child = concat(&[child.as_ref(), value.as_ref()])?;
    }

    let values = UnionArray::try_new(UnionFields::try_new(0..6, fields)?, type_ids.into(), Some(offsets.into()), children)?;
    let numbers = UInt32Array::from_iter_values(infos.iter().map(|(number, _)| *number));
    let columns: [(_, ArrayRef, _); 2] = [("info_name", Arc::new(numbers), false), ("value", Arc::new(values), false)];
    RecordBatch::try_from_iter_with_nullable(columns)
}

fn value_fields() -> [Field; 6] {
    let key = Field::new("key", DataType::Int32, false);
    let value = Field::new("value", DataType::new_list(DataType::Int32, true), true);
    [
        Field::new("string_value", DataType::Utf8, true),
        Field::new("bool_value", DataType::Boolean, true),
        Field::new("bigint_value", DataType::Int64, true),
        Field::new("int32_bitmask", DataType::Int32, true),
        Field::new("string_list", DataType::new_list(DataType::Utf8, true), true),
        Field::new_map("int32_to_int32_list_map", "entries", key, value, false, true),
    ]
}

impl Info {
    /// Its index in [`value_fields`], and a row of that type.
    fn value(self) -> Result<(u8, ArrayRef), ArrowError> {
        Ok(match self {
            Text(text) => (0, Arc::new(StringArray::from(vec![text]))),
            Flag(flag) => (1, Arc::new(BooleanArray::from(vec![flag]))),
            Long(number) => (2, Arc::new(Int64Array::from(vec![number]))),
            Number(number) => (3, Arc::new(Int32Array::from(vec![number]))),
            Texts(texts) => {
                let mut list = ListBuilder::new(StringBuilder::new());
                list.append_value(texts.split(' ').map(Some));
                (4, Arc::new(list.finish()))
            }
            NoConversions => {
                let names = MapFieldNames { entry: "entries".into(), key: "key".into(), value: "value".into() };
                let mut map = MapBuilder::new(Some(names), Int32Builder::new(), ListBuilder::new(Int32Builder::new()));
                map.append(true)?;
                (5, Arc::new(map.finish()))
            }
        })
    }
}

//! The texts by which a job finds its checkpoints, which store only a hash.
//!
//! The *definition* is what released versions hash, and must never change. The *identity* also leaves out what is
//! [adjustable](Role::Adjustable), and tables and variables that no query uses. For most jobs the two are equal.

use std::collections::BTreeMap;

use sqlparser::tokenizer::{Token, Tokenizer};

use super::LengthPolicy;
use super::early_fire;
use super::edition::Edition;
use super::roles::setting_role;
use crate::connect::{Connectors, OptionRole as Role, OptionType};
use crate::parse::dialect::TideraceDialect;
use crate::parse::options_hint;
use crate::parse::statement::catalog::ICEBERG;
use crate::settings::version::PlanVersion;

/// With up to this many adjustable clauses, any of them may be new; with more, any two.
const CLAUSES_COMBINED_MAX: usize = 12;

/// The statements without comments, white space and [runtime](Role::Runtime) settings and options, followed by the values of
/// variables and other settings, the edition and the plan version.
///
/// Without a `version`, the setting `plan.version` stays in the text instead.
pub(crate) fn definition(
    connectors: &Connectors,
    edition: Edition,
    version: Option<PlanVersion>,
    sql: &str,
    variables: &BTreeMap<String, String>,
    config: &BTreeMap<String, String>,
) -> String {
    let context = Context { connectors, lengths: LengthPolicy::default(), unused_tables: &[], omits_version: version.is_some() };
    JobText::new(&context, sql, variables, config).definition() + &suffix(edition, version.unwrap_or(PlanVersion::FIRST))
}

/// The end of a definition or an identity.
pub(crate) fn suffix(edition: Edition, version: PlanVersion) -> String {
    let edition = match edition {
        Edition::First => "",
        Edition::Second => "\nedition 2",
    };
    if version > PlanVersion::FIRST { format!("{edition}\nplan version {version}") } else { edition.to_owned() }
}

/// What decides the roles of a job's clauses.
pub(crate) struct Context<'a> {
    pub connectors: &'a Connectors,
    pub lengths: LengthPolicy,
    /// The tables that no query reads or writes. They may get dead letters.
    pub unused_tables: &'a [String],
    pub omits_version: bool,
}

impl Context<'_> {
    fn setting_role(&self, key: &str, has_early_delay: bool) -> Role {
        // Without a delay it can only be off, and released definitions leave that out.
        if key.eq_ignore_ascii_case(early_fire::ENABLED) && !has_early_delay {
            return Role::Runtime;
        }
        let is_version = key.eq_ignore_ascii_case(super::version::SETTING);
        if self.omits_version && is_version { Role::Runtime } else { setting_role(key, self.lengths) }
    }

    fn creates_unused_table(&self, statement: &[Token]) -> bool {
        let head = statement.split(|token| *token == Token::LParen).next().unwrap_or_default();
        let is_kind = |token: &Token| ["TABLE", "SINK", "SOURCE"].iter().any(|kind| is_word(token, kind));
        matches!(head, [first, middle @ .., Token::Word(name)]
            if is_word(first, "CREATE") && middle.iter().any(is_kind) && self.unused_tables.contains(&name.value))
            && !head.iter().any(|token| is_word(token, "WITH"))
    }
}

/// A statement, an option or a setting.
struct Clause {
    /// Up to the value, if it has one.
    key: String,
    value: String,
    role: Role,
}

enum Statement {
    /// The index of its clause.
    Whole(usize),
    /// The text before and after the clauses of its `WITH (…)`.
    WithOptions(String, Vec<usize>, String),
}

/// How a clause is written.
#[derive(Clone, Copy)]
enum Edit<'a> {
    Keep,
    Remove,
    Value(&'a str),
}

/// A job's text, split into clauses that can be edited. Its texts lack the [`suffix`].
pub(crate) struct JobText<'a> {
    clauses: Vec<Clause>,
    statements: Vec<Statement>,
    /// The clauses of settings that are given outside of the SQL.
    config: Vec<usize>,
    /// The text of runtime options.
    omitted: String,
    /// The OPTIONS hints as written, with their positions.
    hints: String,
    /// Whether a table without a connector may inherit one.
    has_catalog: bool,
    variables: &'a BTreeMap<String, String>,
}

impl<'a> JobText<'a> {
    pub(crate) fn new(
        context: &Context<'_>,
        sql: &str,
        variables: &'a BTreeMap<String, String>,
        config: &BTreeMap<String, String>,
    ) -> Self {
        let mut text = Self {
            clauses: Vec::new(),
            statements: Vec::new(),
            config: Vec::new(),
            omitted: String::new(),
            hints: String::new(),
            has_catalog: false,
            variables,
        };

        let is_early_delay = |key: &String| key.eq_ignore_ascii_case(early_fire::DELAY);
        let mut has_early_delay = config.keys().any(is_early_delay);
        match Tokenizer::new(&TideraceDialect, sql).with_unescape(false).tokenize() {
            Ok(mut tokens) => {
                tokens.retain(|token| is_code(token) || options_hint::text_of(token).is_some());
                has_early_delay |=
                    tokens.split(|token| *token == Token::SemiColon).filter_map(sets).any(|key| is_early_delay(&key));
                for statement in tokens.split(|token| *token == Token::SemiColon) {
                    let code: Vec<Token> = statement.iter().filter(|token| is_code(token)).cloned().collect();
                    if !code.is_empty() {
                        text.add_hints(statement);
                        text.add_statement(context, &code, has_early_delay);
                    }
                }
            }
            // Such SQL cannot be planned either.
            Err(_) => text.statements.push(Statement::WithOptions(sql.to_owned(), Vec::new(), String::new())),
        }

        for (key, value) in config {
            let role = context.setting_role(key, has_early_delay);
            if role != Role::Runtime {
                text.config.push(text.clauses.len());
                text.clauses.push(Clause { key: key.clone(), value: value.clone(), role });
            }
        }

        text
    }

    fn add_hints(&mut self, tokens: &[Token]) {
        for (at, token) in tokens.iter().enumerate() {
            let Some(hint) = options_hint::text_of(token) else { continue };
            let mut words = Tokenizer::new(&TideraceDialect, hint).with_unescape(false).tokenize().unwrap_or_default();
            words.retain(is_code);
            self.hints += &format!("{}:{at} {}\n", self.statements.len(), spaced(&words));
        }
    }

    fn add_statement(&mut self, context: &Context<'_>, tokens: &[Token], has_early_delay: bool) {
        let role = sets(tokens).map_or(Role::State, |key| context.setting_role(&key, has_early_delay));
        // An index is part of the served copy of a view, not of the state.
        let is_index = matches!(tokens, [first, second, ..] if is_word(first, "CREATE") && is_word(second, "INDEX"));
        if role == Role::Runtime || is_index {
            return;
        }

        let statement = match self.add_options(context, tokens) {
            Some(statement) if context.creates_unused_table(tokens) => {
                let key = self.write_statement(&statement, &|_| Edit::Keep);
                // The table counts as one clause.
                if let Statement::WithOptions(_, options, _) = &statement {
                    self.clauses.truncate(self.clauses.len() - options.len());
                }
                self.clauses.push(Clause { key, value: String::new(), role: Role::Adjustable(OptionType::Text) });
                Statement::Whole(self.clauses.len() - 1)
            }
            Some(statement) => statement,
            None => Statement::Whole(self.add_clause(tokens, role)),
        };
        self.statements.push(statement);
    }

    /// Splits a statement with `WITH ('connector' = …)`, a catalog, or a table that inherits its catalog's connector.
    fn add_options(&mut self, context: &Context<'_>, tokens: &[Token]) -> Option<Statement> {
        let start = tokens.windows(2).position(|pair| is_word(&pair[0], "WITH") && pair[1] == Token::LParen)? + 2;
        let end = start + tokens[start..].iter().position(|token| *token == Token::RParen)?;
        let options = tokens[start..end].split(|token| *token == Token::Comma);
        let texts: Vec<String> = options.clone().map(unquoted).collect();
        let get = |key: &str| texts.iter().find_map(|text| text.strip_prefix(key)?.strip_prefix('=')).map(str::to_owned);
        self.has_catalog |= is_word(&tokens[0], "CREATE") && is_word(&tokens[1], "CATALOG");

        let inherits = get("connector").is_none();
        if inherits && !self.has_catalog {
            return None;
        }

        let get = |key: &str| if inherits && key == "connector" { Some(ICEBERG.to_owned()) } else { get(key) };
        let mut kept = Vec::new();
        for (option, text) in options.zip(&texts) {
            match text.split_once('=').map_or(Role::State, |(key, _)| Role::of_option(context.connectors, key, get)) {
                Role::Runtime => self.omitted += text,
                role => kept.push(self.add_clause(option, role)),
            }
        }

        // Such a table may lack `WITH ()`, so adding its first runtime option must not add these tokens.
        let (start, end) = if inherits { (start - 2, end + 1) } else { (start, end) };
        Some(Statement::WithOptions(spaced(&tokens[..start]), kept, spaced(&tokens[end..])))
    }

    fn add_clause(&mut self, tokens: &[Token], role: Role) -> usize {
        let (key, value) = tokens.split_at(tokens.iter().position(|token| *token == Token::Eq).map_or(tokens.len(), |at| at + 1));
        self.clauses.push(Clause { key: spaced(key), value: spaced(value), role });
        self.clauses.len() - 1
    }

    pub(crate) fn definition(&self) -> String {
        self.definition_with(&|_| Edit::Keep)
    }

    /// `hints` is what the OPTIONS hints mean for the state, which only planning can tell.
    pub(crate) fn identity(&self, hints: &str) -> String {
        let edit = |at: usize| match self.clauses[at].role {
            Role::State => Edit::Keep,
            Role::AdjustableValue(_) => Edit::Value(""),
            Role::Adjustable(_) | Role::Runtime => Edit::Remove,
        };
        self.write(&edit, hints, &|reference, text| text.contains(reference))
    }

    /// Definitions that the job may have had before its adjustable clauses were added or changed, the likeliest first. All have
    /// its identity. They find the checkpoints of released versions, which recorded none.
    pub(crate) fn earlier_definitions(&self) -> impl Iterator<Item = String> {
        let all = 0..self.clauses.len();
        let removable: Vec<usize> = all.clone().filter(|at| matches!(self.clauses[*at].role, Role::Adjustable(_))).collect();
        let values: Vec<(usize, String)> =
            all.flat_map(|at| self.clauses[at].role.common_values().into_iter().map(move |value| (at, value))).collect();
        let added = subsets(&removable);
        let sets = added.len();
        let changes = values.len();
        let unchanged = (1..sets).map(|set| (set, None));
        let changed = (0..sets).flat_map(move |set| (0..changes).map(move |change| (set, Some(change))));

        unchanged.chain(changed).filter_map(move |(set, change)| {
            let added = &added[set];
            let change = change.map(|change: usize| &values[change]);
            let edit = |at: usize| match change {
                Some((changed, value)) if *changed == at => Edit::Value(value),
                _ if added.contains(&at) => Edit::Remove,
                _ => Edit::Keep,
            };
            change.is_none_or(|(changed, _)| !added.contains(changed)).then(|| self.definition_with(&edit))
        })
    }

    /// A definition has all variables except those that only omitted clauses use.
    fn definition_with<'e>(&self, edit: &dyn Fn(usize) -> Edit<'e>) -> String {
        let is_omitted = |reference: &str| {
            let uses =
                |clause: &Clause| [&clause.key, &clause.value].iter().any(|text| text.replace(' ', "").contains(reference));
            let mut edited = self.clauses.iter().enumerate().filter(|(at, _)| !matches!(edit(*at), Edit::Keep));
            self.omitted.contains(reference) || edited.any(|(_, clause)| uses(clause))
        };
        self.write(edit, &self.hints, &|reference, text| text.contains(reference) || !is_omitted(reference))
    }

    /// `keeps_variable` is given `${name}`, and the statements without spaces: outside of quotes a variable is several tokens.
    fn write<'e>(&self, edit: &dyn Fn(usize) -> Edit<'e>, hints: &str, keeps_variable: &dyn Fn(&str, &str) -> bool) -> String {
        let text = self.statements.iter().map(|statement| self.write_line(statement, edit)).collect::<String>() + hints;
        let dense = if self.variables.is_empty() { String::new() } else { text.replace(' ', "") };
        let variables: BTreeMap<_, _> =
            self.variables.iter().filter(|(name, _)| keeps_variable(&format!("${{{name}}}"), &dense)).collect();

        let setting = |at: &usize| {
            let Clause { key, value, .. } = &self.clauses[*at];
            match edit(*at) {
                Edit::Keep => Some((key, value.as_str())),
                Edit::Remove => None,
                Edit::Value(value) => Some((key, value)),
            }
        };

        let config: BTreeMap<_, _> = self.config.iter().filter_map(setting).collect();
        format!("{text}\n{variables:?}\n{config:?}")
    }

    fn write_line<'e>(&self, statement: &Statement, edit: &dyn Fn(usize) -> Edit<'e>) -> String {
        let text = self.write_statement(statement, edit);
        if text.is_empty() { text } else { text + ";\n" }
    }

    fn write_statement<'e>(&self, statement: &Statement, edit: &dyn Fn(usize) -> Edit<'e>) -> String {
        let clause = |at: &usize| {
            let Clause { key, value, .. } = &self.clauses[*at];
            match edit(*at) {
                Edit::Keep => Some(format!("{key}{value}")),
                Edit::Remove => None,
                Edit::Value(value) => Some(format!("{key}'{value}' ")),
            }
        };

        match statement {
            Statement::Whole(at) => clause(at).unwrap_or_default(),
            Statement::WithOptions(before, options, after) => {
                format!("{before}{}{after}", options.iter().filter_map(clause).collect::<Vec<_>>().join(", "))
            }
        }
    }
}

/// The subsets of `items`, smallest first.
fn subsets(items: &[usize]) -> Vec<Vec<usize>> {
    let size_max = if items.len() <= CLAUSES_COMBINED_MAX { items.len() } else { 2 };
    let mut subsets = vec![Vec::new()];
    for item in items {
        let smaller = subsets.iter().filter(|subset| subset.len() < size_max);
        let larger: Vec<Vec<usize>> = smaller.map(|subset| [subset.as_slice(), &[*item]].concat()).collect();
        subsets.extend(larger);
    }
    subsets.sort_by_key(Vec::len);
    subsets
}

fn is_code(token: &Token) -> bool {
    !matches!(token, Token::Whitespace(_) | Token::EOF)
}

fn is_word(token: &Token, word: &str) -> bool {
    matches!(token, Token::Word(found) if found.value.eq_ignore_ascii_case(word))
}

fn spaced(tokens: &[Token]) -> String {
    tokens.iter().map(|token| token.to_string() + " ").collect()
}

fn unquoted(tokens: &[Token]) -> String {
    tokens.iter().map(ToString::to_string).collect::<String>().replace(['\'', '"', '`'], "")
}

/// The key that a statement sets.
fn sets(statement: &[Token]) -> Option<String> {
    let (_, rest) = statement.split_first().filter(|(first, _)| is_word(first, "SET"))?;
    rest.split(|token| *token == Token::Eq).next().map(unquoted)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn definition_in(
        edition: Edition,
        sql: &str,
        variables: &BTreeMap<String, String>,
        config: &BTreeMap<String, String>,
    ) -> String {
        super::definition(&Connectors::default(), edition, Some(PlanVersion::FIRST), sql, variables, config)
    }

    fn definition(sql: &str, variables: &BTreeMap<String, String>, config: &BTreeMap<String, String>) -> String {
        definition_in(Edition::First, sql, variables, config)
    }

    fn of(sql: &str) -> String {
        definition(sql, &BTreeMap::new(), &BTreeMap::new())
    }

    #[test]
    fn how_it_is_written_and_how_it_runs_make_no_other_job() {
        let one = of("SET 'checkpoint.interval' = '1 s'; INSERT INTO o SELECT a FROM t WHERE b = 'x -- y'");
        let same = "-- changed\nset 'checkpoint.interval'='2 s';\n SET engine.tick = '5 ms'; INSERT  INTO o\n SELECT a /* b */ FROM t WHERE b='x -- y';";
        assert_eq!(one, of(same));

        for other in ["x  -- y", "X -- y"] {
            assert_ne!(one, of(&format!("INSERT INTO o SELECT a FROM t WHERE b = '{other}'")));
        }
        assert_ne!(of("SELECT 1"), of("SET 'on_error' = 'skip'; SELECT 1"));
        assert_ne!(of("SELECT 1"), of("SELECT '1'"));

        let config = |key: &str| definition("SELECT 1", &BTreeMap::new(), &BTreeMap::from([(key.to_owned(), "1".to_owned())]));
        assert_eq!(config("engine.memory"), of("SELECT 1"));

        let in_edition = |edition| definition_in(edition, "SELECT 1", &BTreeMap::new(), &BTreeMap::new());
        assert_eq!(in_edition(Edition::First), of("SELECT 1"), "checkpoints that say no edition");
        assert_ne!(in_edition(Edition::default()), of("SELECT 1"));
        assert_ne!(config("on_error"), of("SELECT 1"));
    }
}

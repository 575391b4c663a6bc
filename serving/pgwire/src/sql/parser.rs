//! Splits SQL into commands. Anything that isn't listed here is refused.

use std::collections::BTreeSet;

use tiderace_base::error::Code;
use tiderace_views::Explain;

use super::command::{Command, Control, CopyFormat, Fetch, Name, Query, Source, Subscribe, Target};
use super::tokens::{self, Token};
use crate::error::{Error, Result};
use crate::limits::NAME_BYTES_MAX;
use crate::settings::{ISOLATION_LEVELS, parse_duration};

const WRITES: &str = "insert update delete merge upsert truncate create alter drop grant revoke comment refresh reindex vacuum \
                      analyze cluster lock call do load add import checkpoint stop";

/// With their command tags. Pools send them when a connection is returned.
const NEEDLESS_RESETS: &[(&str, &str)] = &[
    ("unlisten *", "UNLISTEN"),
    ("discard temp|temporary", "DISCARD TEMP"),
    ("discard plans", "DISCARD PLANS"),
    ("discard sequences", "DISCARD SEQUENCES"),
    ("set session authorization default", "SET"),
    ("reset session authorization", "RESET"),
    ("reset role", "RESET"),
];

/// A statement that is refused is an error in its place, so that those before it still run.
pub(crate) fn parse(sql: &str) -> Result<Vec<Result<Command>>> {
    let tokens = tokens::tokenize(sql)?;
    let mut commands = Vec::new();
    for statement in tokens.split(|token| token.is(";")).filter(|statement| !statement.is_empty()) {
        commands.push(Parser(statement).whole(Parser::command));
        if matches!(commands.last(), Some(Err(_))) {
            break;
        }
    }

    Ok(if commands.is_empty() { vec![Ok(Command::Empty)] } else { commands })
}

pub(crate) fn parse_one(sql: &str) -> Result<Command> {
    let [command] = parse(sql)?.try_into().map_err(|_| Error::new(Code::Syntax, "only one statement is allowed here"))?;
    command
}

/// Parses the name of a view, with or without its schema.
pub(crate) fn parse_name(text: &str) -> Result<Name> {
    Parser(&tokens::tokenize(text)?).whole(Parser::relation)
}

/// Parses the condition of a subscription to the view with exactly this name.
pub(crate) fn parse_filter(view: &str, condition: &str) -> Result<Box<Query>> {
    Parser(&tokens::tokenize(condition)?).whole(|parser| parser.filter(&Name { text: view.to_owned(), is_quoted: true }))
}

pub(crate) fn check_name(name: String) -> Result<String> {
    if name.len() > NAME_BYTES_MAX {
        return Err(Error::limit(format!("a name is longer than {NAME_BYTES_MAX} bytes"), "use a shorter name"));
    }
    Ok(name)
}

/// The tokens that are left.
struct Parser<'a>(&'a [Token<'a>]);

impl<'a> Parser<'a> {
    fn whole<T>(mut self, rule: impl FnOnce(&mut Self) -> Result<T>) -> Result<T> {
        let parsed = rule(&mut self)?;
        if self.0.is_empty() { Ok(parsed) } else { Err(self.expected("the end of the statement")) }
    }

    fn command(&mut self) -> Result<Command> {
        if self.take("copy") {
            self.copy()
        } else if self.take("declare") {
            self.declare()
        } else if self.is_at("fetch move") {
            self.fetch().map(Command::Fetch)
        } else if let Some(control) = self.control()? {
            Ok(Command::Control(control))
        } else {
            Ok(Command::Read(self.source()?, Target::Client))
        }
    }

    fn source(&mut self) -> Result<Source> {
        if self.is_at("select with values (") {
            query(std::mem::take(&mut self.0)).map(Source::Query)
        } else if self.take("table") {
            select_all(std::mem::take(&mut self.0))
        } else if self.take("explain") {
            self.explain()
        } else if self.take("subscribe") {
            self.subscribe().map(Source::Subscribe)
        } else if self.take("show columns from|in") || self.take("describe|desc") {
            self.relation().map(Source::Columns)
        } else if self.take("show create") {
            Err(Error::unsupported("SHOW CREATE").hint("the job's SQL may contain secrets; use SHOW COLUMNS FROM name"))
        } else if self.take("show") {
            self.take("materialized");
            self.setting().map(Source::Show)
        } else if self.is_at(WRITES) {
            Err(Error::new(Code::ReadOnly, format!("{} is not allowed: clients can only read", self.keyword()))
                .hint("to change the job, edit its SQL; to add rows, send them to a webhook table"))
        } else if self.is_at("prepare execute listen unlisten notify use") {
            Err(Error::unsupported(format!("{} on a running job", self.keyword())))
        } else {
            Err(self.expected("SELECT, SUBSCRIBE or SHOW"))
        }
    }

    fn explain(&mut self) -> Result<Source> {
        let mut runs = self.take("analyze|analyse");
        let is_query = |token: &Token<'_>| token.is_any("select with values table (");
        if !self.0.get(1).is_some_and(is_query) && self.take("(") {
            while !self.take(")") {
                if self.take("analyze|analyse") {
                    runs = self.flag();
                } else if !(self.take("format text") || self.take("costs|verbose|buffers|timing off|false") || self.take(",")) {
                    return Err(Error::unsupported(format!("the EXPLAIN option {}", self.keyword()))
                        .hint("the options are ANALYZE and FORMAT text"));
                }
            }
        }

        let explain = Some(if runs { Explain::Analyze } else { Explain::Plan });
        match (self.0.first().is_some_and(is_query) || self.is_at(WRITES)).then(|| self.source()).transpose()? {
            Some(Source::Query(query)) => Ok(Source::Query(Query { explain, ..query })),
            _ => Err(self.expected("ANALYZE or a query")),
        }
    }

    fn subscribe(&mut self) -> Result<Subscribe> {
        self.take("to");
        let view = self.relation()?;
        let filter = self.take("where").then(|| self.filter(&view)).transpose()?;

        let mut snapshot = None;
        let mut has_progress = false;
        if self.take("with (") {
            while !self.take(")") {
                if self.take("snapshot") {
                    snapshot = Some(self.flag());
                } else if self.take("progress") {
                    has_progress = self.flag();
                } else {
                    return Err(self.expected("SNAPSHOT or PROGRESS"));
                }
                self.take(",");
            }
        }

        let after = self.take("after").then(|| self.string()).transpose()?;
        if after.is_some() && snapshot == Some(true) {
            return Err(Error::new(Code::InvalidArgument, "SNAPSHOT cannot be combined with AFTER").hint("remove one of them"));
        }

        Ok(Subscribe { view, filter, has_snapshot: snapshot.unwrap_or(true), has_progress, after })
    }

    /// The query for the rows of `view` that pass the condition of a subscription.
    fn filter(&mut self, view: &Name) -> Result<Box<Query>> {
        let is_option =
            |pair: &[Token<'_>]| pair[0].is("with") && pair[1].is("(") || pair[0].is("after") && pair[1].text.starts_with('\'');
        let condition = tokens::group(&self.0[..self.0.windows(2).position(is_option).unwrap_or(self.0.len())]);
        if condition.is_empty() {
            return Err(self.expected("a condition"));
        }

        self.0 = &self.0[condition.len()..];
        let name = if view.is_quoted { format!("\"{}\"", view.text.replace('"', "\"\"")) } else { view.text.clone() };
        let select = ["SELECT", "*", "FROM", "public", ".", &name, "WHERE", "("].map(Token::new);
        Ok(Box::new(Query { position: None, ..query(&[&select, condition, &[Token::new(")")]].concat())? }))
    }

    fn copy(&mut self) -> Result<Command> {
        let subject = tokens::split(self.0, "to from")[0];
        self.0 = &self.0[subject.len()..];
        if !self.take("to stdout") {
            return Err(Error::new(Code::ReadOnly, "only COPY … TO STDOUT is allowed").hint("to write a file, use psql's \\copy"));
        }

        let source = match subject {
            [open, inner @ .., close] if open.is("(") && close.is(")") => Parser(inner).whole(Parser::source)?,
            _ => Parser(subject).whole(Parser::relation).and_then(|_| select_all(subject))?,
        };

        let mut is_csv = false;
        let mut has_header = false;
        let mut is_binary = false;
        while !self.0.is_empty() {
            if self.take("csv|'csv'") {
                is_csv = true;
            } else if self.take("binary|'binary'|\"binary\"") {
                is_binary = true;
            } else if self.take("header") {
                has_header = self.flag();
            } else if !self.take("with|(|)|,|format|text|'text'") {
                return Err(Error::unsupported(format!("the COPY option {}", self.keyword()))
                    .hint("the options are FORMAT text, csv or binary, and HEADER"));
            }
        }

        if is_binary && (is_csv || has_header) {
            return Err(Error::new(Code::Syntax, "a binary COPY cannot have CSV or HEADER").hint("remove one of the options"));
        }

        Ok(Command::Read(
            source,
            Target::Copy(if is_binary { CopyFormat::Binary } else { CopyFormat::Lines { is_csv, has_header } }),
        ))
    }

    fn declare(&mut self) -> Result<Command> {
        let name = self.name()?;
        while self.take("insensitive|asensitive") || self.take("no scroll") {}
        if self.is_at("scroll binary") {
            return Err(Error::unsupported(format!("a {} cursor", self.keyword())));
        }

        self.expect("cursor")?;
        let is_held = !self.take("without hold") && self.take("with hold");
        self.expect("for")?;
        Ok(Command::Read(self.source()?, Target::Cursor { name, is_held }))
    }

    fn fetch(&mut self) -> Result<Fetch> {
        let skips = !self.take("fetch") && self.take("move");
        self.take("forward|next");
        if self.is_at("prior first last absolute relative backward -") {
            return Err(Error::unsupported(format!("FETCH {}", self.keyword())).hint("a cursor only moves forward"));
        }

        let number = self.0.first().and_then(|token| if token.is("all") { Some(usize::MAX) } else { token.text.parse().ok() });
        self.0 = &self.0[usize::from(number.is_some())..];
        self.take("from|in");

        let mut fetch = Fetch { cursor: self.name()?, count: number.unwrap_or(1), timeout: None, skips };
        if self.take("with ( timeout") {
            self.take("=");
            let invalid = self.expected("a duration such as '1s'");
            fetch.timeout = Some(parse_duration(&self.string()?).ok_or(invalid)?);
            self.expect(")")?;
        }

        Ok(fetch)
    }

    fn control(&mut self) -> Result<Option<Control>> {
        Ok(Some(if self.take("begin") || self.take("start transaction") {
            self.take("work|transaction");
            Control::Begin(self.isolation()?)
        } else if self.take("commit|end") {
            self.take("work|transaction");
            Control::Commit
        } else if self.take("rollback|abort") {
            self.take("work|transaction");
            if self.take("to savepoint") || self.take("to") { Control::RollbackTo(self.name()?) } else { Control::Rollback }
        } else if self.take("savepoint") {
            Control::Savepoint(self.name()?)
        } else if self.take("release savepoint") || self.take("release") {
            Control::Release(self.name()?)
        } else if let Some((_, tag)) = NEEDLESS_RESETS.iter().find(|(phrase, _)| self.take(phrase)) {
            Control::Nothing(tag)
        } else if self.take("set") {
            self.set()?
        } else if self.take("reset") {
            Control::Reset(self.all_or(Self::setting)?)
        } else if self.take("close") {
            Control::Close(self.all_or(Self::name)?)
        } else if self.take("deallocate prepare") || self.take("deallocate") {
            Control::Deallocate(self.all_or(Self::name)?)
        } else if self.take("discard all") {
            Control::DiscardAll
        } else {
            return Ok(None);
        }))
    }

    /// The isolation level among a transaction's modes. The others can't matter where nothing is written.
    fn isolation(&mut self) -> Result<Option<&'static str>> {
        let mut level = None;
        loop {
            if self.take("isolation level") {
                let found = ISOLATION_LEVELS.iter().find(|level| self.take(level));
                level = Some(*found.ok_or_else(|| self.expected("an isolation level"))?);
            } else if !(self.take("read only|write") || self.take("not deferrable") || self.take("deferrable|,")) {
                return Ok(level);
            }
        }
    }

    fn set(&mut self) -> Result<Control> {
        let is_local = !self.take("session") && self.take("local");
        let is_default = self.take("characteristics as");
        if self.take("transaction") {
            let name = if is_default { "default_transaction_isolation" } else { "transaction_isolation" };
            let (name, value) = self.isolation()?.map_or(("transaction_read_only", "on"), |level| (name, level));
            return Ok(Control::Set { name: name.to_owned(), value: Some(value.to_owned()), is_local });
        }

        let name = self.setting()?;
        self.take("=|to");
        if self.take("default|local") {
            return Ok(Control::Set { name, value: None, is_local });
        }

        if name == "timezone" && self.take("interval") {
            let invalid = self.expected("an offset such as '+02:00'");
            let offset = Some(self.string()?).filter(|offset| offset.contains(':')).ok_or(invalid)?;
            self.take("hour to minute");
            // An interval counts eastwards, and the setting westwards.
            let value = offset
                .strip_prefix('-')
                .map_or_else(|| format!("-{}", offset.trim_start_matches('+')), |rest| format!("+{rest}"));
            return Ok(Control::Set { name, value: Some(value), is_local });
        }

        if self.0.is_empty() {
            return Err(self.expected("a value"));
        }

        let items = tokens::split(std::mem::take(&mut self.0), ",");
        let items: Vec<String> = items.iter().map(|item| item.iter().map(Token::value).collect()).collect();
        Ok(Control::Set { name, value: Some(items.join(", ")), is_local })
    }

    fn setting(&mut self) -> Result<String> {
        let phrases =
            [("time zone", "timezone"), ("transaction isolation level", "transaction_isolation"), ("names", "client_encoding")];
        if let Some((_, name)) = phrases.iter().find(|(phrase, _)| self.take(phrase)) {
            return Ok((*name).to_owned());
        }

        let mut parts = vec![self.string().or_else(|_| self.name())?];
        while self.take(".") {
            parts.push(self.name()?);
        }

        Ok(parts.join(".").to_ascii_lowercase())
    }

    fn all_or(&mut self, rule: fn(&mut Self) -> Result<String>) -> Result<Option<String>> {
        if self.take("all") { Ok(None) } else { rule(self).map(Some) }
    }

    fn flag(&mut self) -> bool {
        self.take("=");
        self.take("true|on") || !self.take("false|off")
    }

    fn relation(&mut self) -> Result<Name> {
        self.take("public|\"public\" .");
        let token = self.token("the name of a view", Token::is_name)?;
        let is_quoted = token.is_quoted_name();
        Ok(Name { text: if is_quoted { token.value() } else { token.text.to_owned() }, is_quoted })
    }

    fn name(&mut self) -> Result<String> {
        check_name(self.token("a name", Token::is_name)?.value())
    }

    fn string(&mut self) -> Result<String> {
        Ok(self.token("a string", |token| token.text.starts_with('\''))?.value())
    }

    fn token(&mut self, what: &str, fits: fn(&Token<'a>) -> bool) -> Result<Token<'a>> {
        let token = self.0.first().copied().filter(fits).ok_or_else(|| self.expected(what))?;
        self.0 = &self.0[1..];
        Ok(token)
    }

    fn keyword(&self) -> String {
        self.0.first().map(|token| token.text.to_uppercase()).unwrap_or_default()
    }

    fn is_at(&self, words: &str) -> bool {
        self.0.first().is_some_and(|token| token.is_any(words))
    }

    /// Consumes the whole phrase or nothing. `a|b` matches either word.
    fn take(&mut self, phrase: &str) -> bool {
        let mut rest = self.0.iter();
        let matches = phrase.split(' ').all(|words| rest.next().is_some_and(|token| words.split('|').any(|word| token.is(word))));
        if matches {
            self.0 = rest.as_slice();
        }
        matches
    }

    fn expect(&mut self, phrase: &str) -> Result<()> {
        if self.take(phrase) { Ok(()) } else { Err(self.expected(&phrase.to_uppercase())) }
    }

    fn expected(&self, what: &str) -> Error {
        let found = self.0.first().map_or("the end of the statement", |token| token.text);
        let position = self.0.first().map(|token| token.position as u32 + 1);
        Error { position, ..Error::new(Code::Syntax, format!("expected {what}, found {found}")) }
    }
}

fn query(written: &[Token<'_>]) -> Result<Query> {
    tokens::check_depth(written)?;
    let words = BTreeSet::from_iter(written.iter().filter(|token| token.is_name()).map(Token::value)).into_iter().collect();
    let position = written.first().map(|token| token.position);
    let letter = |pair: &[Token<'_>]| match pair[1].text.as_bytes() {
        [b'\'', letter, b'\''] if !pair[0].is("when") => Some(char::from(*letter)),
        _ => None,
    };
    let letters = written.windows(2).filter_map(letter).collect();
    let scalar_variant = with_scalar_parameters(written);
    Ok(Query { sql: tokens::text(written), position, words, letters, scalar_variant, ..Query::default() })
}

fn select_all(from: &[Token<'_>]) -> Result<Source> {
    Ok(Source::Query(Query { position: None, ..query(&[&["SELECT", "*", "FROM", ""].map(Token::new), from].concat())? }))
}

/// The query with `x = ($1)` for `x = ANY($1)`, and the indexes of such parameters. It shows the type of their elements.
fn with_scalar_parameters(written: &[Token<'_>]) -> Option<(String, Vec<usize>)> {
    let index_at = |at: usize| match written.get(at..at + 4)? {
        [word, open, parameter, close] if word.is_any("any all") && open.is("(") && close.is(")") => {
            parameter.text.strip_prefix('$')?.parse::<usize>().ok()?.checked_sub(1)
        }
        _ => None,
    };

    let indexes = Vec::from_iter((0..written.len()).filter_map(index_at));
    let kept = (0..written.len()).filter(|at| index_at(*at).is_none()).map(|at| written[at]);
    (!indexes.is_empty()).then(|| (tokens::text(&Vec::from_iter(kept)), indexes))
}

//! What all statements share: `CREATE [OR REPLACE] FEATURE kind name [(list)] clauses [AS body]`.

use granary_types::feature_group::{check_feature_name, check_name};
use granary_types::feature_type::parse_type_name;
use granary_types::{Error, Feature, FeatureOrdinal, FeatureType};

use super::options::{OWNER, Options, add_entries};
use super::text::Phrase;

/// What a statement defines.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) enum Kind {
    Group,
    View,
    Service,
    Source,
}

/// A statement whose list and body are not checked yet.
pub(super) struct Statement<'a> {
    pub(super) whole: Phrase<'a>,
    pub(super) kind: Kind,
    pub(super) name: String,
    /// Where the name is.
    pub(super) named: Phrase<'a>,
    pub(super) replaces: bool,
    /// The features of a group, the comments of a view, the request inputs of a service, or the fields of a source. May be empty.
    pub(super) list: Phrase<'a>,
    /// Each keyword with its value, which is without parentheses.
    clauses: Vec<(&'static str, Phrase<'a>)>,
    pub(super) options: Options,
    /// What follows `AS`.
    pub(super) body: Phrase<'a>,
}

/// An entry of a statement's list.
pub(super) struct Declaration<'a> {
    pub(super) place: Phrase<'a>,
    /// In the list of a view, it has no meaningful type.
    pub(super) feature: Feature,
    pub(super) is_key: bool,
    pub(super) is_event_time: bool,
}

impl Kind {
    pub(super) fn noun(self) -> &'static str {
        match self {
            Self::Group => "feature group",
            Self::View => "feature view",
            Self::Service => "feature service",
            Self::Source => "source",
        }
    }
}

impl<'a> Statement<'a> {
    pub(super) fn parse(whole: Phrase<'a>) -> Result<Self, Error> {
        let mut rest = whole;
        rest.expect("CREATE")?;
        let replaces = rest.eat("OR REPLACE");
        let kind =
            [Kind::Group, Kind::View, Kind::Service, Kind::Source].into_iter().find(|kind| rest.eat(kind.noun()));
        let kind = kind.ok_or_else(|| rest.error("expected FEATURE GROUP, FEATURE VIEW, FEATURE SERVICE or SOURCE"))?;
        if let Some(next) = ["CREATE FEATURE", "CREATE SOURCE"].iter().find_map(|words| rest.split_once(words).1) {
            return Err(next.error("expected a semicolon before this statement"));
        }
        let (named, name) = (rest, rest.name()?);
        check_name(kind.noun(), &name).map_err(|error| named.locate(error))?;
        if rest.sql().starts_with('-') {
            return Err(named.error("a name with hyphens needs double quotes"));
        }
        let list =
            if kind == Kind::Group || rest.sql().starts_with('(') { rest.parenthesized()? } else { rest.before(rest) };
        let clauses = take_clauses(kind, &mut rest)?;
        let mut statement =
            Self { whole, kind, name, named, replaces, list, clauses, options: Options::default(), body: rest };
        statement.options = statement.parse_options()?;
        Ok(statement)
    }

    /// The value after a keyword.
    pub(super) fn clause(&self, keyword: &str) -> Option<Phrase<'a>> {
        self.clauses.iter().find(|(own, _)| *own == keyword).map(|(_, value)| *value)
    }

    pub(super) fn is_scheduled(&self) -> bool {
        self.clause("EVERY").is_some()
    }

    fn parse_options(&self) -> Result<Options, Error> {
        let own: &[_] = match self.kind {
            Kind::Group => {
                &["ttl", "retention", "online", "offline", "granularity", "location", "table_format", "kms_key"]
            }
            Kind::Service => &["keep_versions"],
            Kind::Source => &["max_rejected"],
            Kind::View if self.is_scheduled() => &["ttl", "retention"],
            Kind::View => match self.clauses.iter().find(|(keyword, _)| *keyword != "WITH") {
                Some((keyword, value)) => return Err(value.error(format!("only a view with EVERY has {keyword}"))),
                None => &[],
            },
        };
        let common: &[_] = if self.kind == Kind::Source { &["description"] } else { &["description", OWNER, "tags"] };
        self.clause("WITH").map_or_else(|| Ok(Options::default()), |list| Options::parse(list, &[common, own].concat()))
    }

    /// The entries of the list, and what is inside a final `KEY (...)`.
    pub(super) fn declarations(&self) -> Result<(Vec<Declaration<'a>>, Option<Phrase<'a>>), Error> {
        let (mut rest, mut declarations, mut key) = (self.list, Vec::<Declaration<'a>>::new(), None);
        while !rest.is_empty() {
            if self.kind == Kind::Group && key.is_none() && { rest }.eat("KEY (") {
                rest.token();
                key = Some(rest.parenthesized()?);
            } else {
                let new = self.take_declaration(&mut rest)?;
                if declarations.iter().any(|it| it.feature.name.eq_ignore_ascii_case(&new.feature.name)) {
                    return Err(new.place.error(format!("{:?} exists already: choose another name", new.feature.name)));
                }
                declarations.push(new);
            }
            if !rest.eat(",") {
                rest.expect_end(match self.kind {
                    Kind::Group => "a comma, KEY, EVENT TIME, COMMENT or PARAMETERS",
                    Kind::View => "a comma, COMMENT or PARAMETERS",
                    Kind::Service | Kind::Source => "a comma",
                })?;
            }
        }
        Ok((declarations, key))
    }

    fn take_declaration(&self, rest: &mut Phrase<'a>) -> Result<Declaration<'a>, Error> {
        let (place, mut feature) = (*rest, Feature::new(FeatureOrdinal(0), rest.name()?, FeatureType::String));
        while self.kind == Kind::Source && rest.eat(".") {
            feature.name += &format!(".{}", rest.name()?);
        }
        if self.kind != Kind::View {
            take_type(&mut feature, rest)?;
        }
        let (mut is_key, mut is_event_time) = (false, false);
        loop {
            match self.kind {
                Kind::Source => return Ok(Declaration { place, feature, is_key, is_event_time }),
                Kind::Service => break,
                Kind::Group if rest.eat("KEY") => is_key = true,
                Kind::Group if rest.eat("EVENT TIME") => is_event_time = true,
                _ if rest.eat("COMMENT") => {
                    feature.description = Some(rest.token().string()?).filter(|it| !it.is_empty())
                }
                _ if rest.eat("PARAMETERS") => add_entries(&mut feature.parameters, rest.parenthesized()?)?,
                _ => break,
            }
        }
        check_feature_name(&feature.name).and(feature.check_metadata()).map_err(|error| place.locate(error))?;
        Ok(Declaration { place, feature, is_key, is_event_time })
    }
}

/// Takes the clauses, in any order, and `AS`.
fn take_clauses<'a>(kind: Kind, rest: &mut Phrase<'a>) -> Result<Vec<(&'static str, Phrase<'a>)>, Error> {
    let mut unused = match kind {
        Kind::Group => vec!["WITH", "EXPECT"],
        Kind::View => vec!["EVERY", "DELAY", "SINCE", "KEY", "WITH", "EXPECT"],
        Kind::Service => vec!["WITH"],
        Kind::Source => vec!["INTO", "FROM KAFKA", "WITH"],
    };
    let mut clauses = Vec::new();
    while let Some(index) = unused.iter().position(|keyword| rest.eat(keyword)) {
        let keyword = unused.remove(index);
        clauses.push((
            keyword,
            if matches!(keyword, "KEY" | "WITH" | "EXPECT" | "FROM KAFKA") {
                rest.parenthesized()?
            } else {
                rest.token()
            },
        ));
    }
    let (is_complete, ending) = match kind {
        Kind::Group => (rest.is_empty(), "a semicolon"),
        Kind::View | Kind::Service => (rest.eat("AS"), "AS SELECT"),
        Kind::Source => (rest.is_empty() || rest.eat("AS") && !rest.is_empty(), "a semicolon or AS SELECT"),
    };
    unused.insert(0, ending);
    if is_complete { Ok(clauses) } else { Err(rest.error(format!("expected {}", unused.join(" or ")))) }
}

fn take_type(feature: &mut Feature, rest: &mut Phrase<'_>) -> Result<(), Error> {
    let start = *rest;
    rest.token();
    if rest.sql().starts_with('<') {
        *rest = rest.split_once(">").1.unwrap_or(*rest);
    }
    let types = || FeatureType::ALL.map(FeatureType::name).join(", ");
    let wrong = || start.error(format!("expected one of the types {}, List<String> or Vector<384>", types()));
    (feature.kind, feature.collection) =
        parse_type_name(&start.before(*rest).sql().replace(' ', "")).ok_or_else(wrong)?;
    feature
        .collection
        .map_or(Ok(()), |it| it.check_definition(&feature.name, feature.kind))
        .map_err(|it| start.locate(it))
}

/// The text of an entry after `EXPECT`.
pub(super) fn expectation_text(item: Phrase<'_>) -> String {
    item.string().map_or_else(|_| item.sql().to_owned(), |text| text.trim().to_owned())
}

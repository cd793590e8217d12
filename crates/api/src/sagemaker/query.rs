//! Parses query strings of AWS SDKs: keys may repeat, values are percent-encoded, and `+` is a plus.

use percent_encoding::percent_decode_str;

use super::error::{AwsError, ErrorModel};

/// The members of a query string.
#[derive(Debug)]
pub(super) struct Query {
    pairs: Vec<(String, String)>,
}

impl Query {
    pub(super) fn parse(model: ErrorModel, query: Option<&str>) -> Result<Self, AwsError> {
        let decode = |text: &str| {
            let decoded = percent_decode_str(text).decode_utf8();
            decoded.map(String::from).map_err(|_| AwsError::invalid(model, "the query string is not UTF-8"))
        };
        let pairs = query.unwrap_or_default().split('&').filter(|pair| !pair.is_empty()).map(|pair| {
            let (key, value) = pair.split_once('=').unwrap_or((pair, ""));
            Ok((decode(key)?, decode(value)?))
        });
        Ok(Self { pairs: pairs.collect::<Result<_, AwsError>>()? })
    }

    /// The first value of `key`.
    pub(super) fn first(&self, key: &str) -> Option<String> {
        self.pairs.iter().find(|(name, _)| name == key).map(|(_, value)| value.clone())
    }

    /// All values of `key`.
    pub(super) fn all(&self, key: &str) -> Vec<String> {
        self.pairs.iter().filter(|(name, _)| name == key).map(|(_, value)| value.clone()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_decoded_and_may_repeat() {
        let query = Query::parse(ErrorModel::Runtime, Some("Id=a%20b%2Fc%2Bd+e&FeatureName=x&FeatureName=y&Empty"));
        let query = query.expect("it is UTF-8");
        assert_eq!(query.first("Id").as_deref(), Some("a b/c+d+e"));
        assert_eq!(query.all("FeatureName"), ["x", "y"]);
        assert_eq!(query.first("Empty").as_deref(), Some(""));
        assert_eq!(query.first("Absent"), None);
        assert!(Query::parse(ErrorModel::Runtime, Some("a=%FF")).is_err());
    }
}

//! Functions of URLs, which DataFusion lacks.

use std::sync::Arc;

use arrow::array::{ArrayRef, Int64Array, StringArray};
use arrow::datatypes::DataType;
use datafusion::error::Result;
use datafusion::logical_expr::ScalarUDF;
use url::Url;

use super::udf::{for_text, function, texts};

type UrlPart = fn(&Url) -> Option<String>;

/// The functions of this module.
pub(super) fn all() -> Vec<Arc<ScalarUDF>> {
    fn part(arguments: &[ArrayRef], of: UrlPart) -> Result<ArrayRef> {
        let urls = texts(&arguments[0])?;
        let parts = urls.iter().map(|text| Url::parse(text?).ok().as_ref().and_then(of));
        Ok(Arc::new(parts.collect::<StringArray>()))
    }
    let text = |name: &str, types: &[DataType]| for_text(name, types, DataType::Utf8);
    vec![
        function("url_extract_protocol", &[1], text, |a| part(a, |url| Some(url.scheme().to_owned()))),
        function("url_extract_host", &[1], text, |a| part(a, |url| url.host_str().map(str::to_owned))),
        function("url_extract_path", &[1], text, |a| part(a, |url| Some(url.path().to_owned()))),
        function("url_extract_query", &[1], text, |a| part(a, |url| Some(url.query().unwrap_or_default().to_owned()))),
        function("url_extract_fragment", &[1], text, |a| {
            part(a, |url| Some(url.fragment().unwrap_or_default().to_owned()))
        }),
        function(
            "url_extract_port",
            &[1],
            |name, types| for_text(name, types, DataType::Int64),
            |a| {
                let urls = texts(&a[0])?;
                let ports = urls.iter().map(|text| Some(i64::from(Url::parse(text?).ok()?.port()?)));
                Ok(Arc::new(ports.collect::<Int64Array>()))
            },
        ),
        function("url_extract_parameter", &[2], text, |a| {
            let (urls, names) = (texts(&a[0])?, texts(&a[1])?);
            let values = urls.iter().zip(&names).map(|(text, name)| {
                let (url, name) = (Url::parse(text?).ok()?, name?);
                url.query_pairs().find(|(key, _)| key == name).map(|(_, value)| value.into_owned())
            });
            Ok(Arc::new(values.collect::<StringArray>()))
        }),
        function("url_encode", &[1], text, |a| {
            let encode = |text: &str| url::form_urlencoded::byte_serialize(text.as_bytes()).collect::<String>();
            Ok(Arc::new(texts(&a[0])?.iter().map(|text| text.map(encode)).collect::<StringArray>()))
        }),
        function("url_decode", &[1], text, |a| {
            Ok(Arc::new(texts(&a[0])?.iter().map(|text| text.map(url_decode)).collect::<StringArray>()))
        }),
    ]
}

fn url_decode(text: &str) -> String {
    // The parser must see a single key without a value.
    let escaped = text.replace('&', "%26").replace('=', "%3D");
    url::form_urlencoded::parse(escaped.as_bytes()).next().map_or_else(String::new, |(text, _)| text.into_owned())
}

//! Changes to the tokens of a statement, for syntax of Trino that sqlparser does not accept.

use datafusion::sql::sqlparser::keywords::Keyword;
use datafusion::sql::sqlparser::tokenizer::{Token, TokenWithSpan, Whitespace, Word};

/// Applies all changes except [`to_lower_case`].
pub(super) fn rewrite(tokens: Vec<TokenWithSpan>) -> Vec<TokenWithSpan> {
    let mut tokens: Vec<TokenWithSpan> = tokens.into_iter().flat_map(split_joined_words).collect();
    to_angle_brackets(&mut tokens);
    add_row_parentheses(tokens)
}

/// Writes the type in `CAST(x AS array(bigint))` as `array<bigint>`.
fn to_angle_brackets(tokens: &mut [TokenWithSpan]) {
    // Whether each open parenthesis was replaced, and the two tokens before this one.
    let (mut replaced, mut before) = (Vec::new(), [Token::EOF, Token::EOF]);
    for TokenWithSpan { token, .. } in tokens.iter_mut().filter(|it| !matches!(it.token, Token::Whitespace(_))) {
        let begins_type = keyword(&before[0]) == Keyword::AS || replaced.last() == Some(&true);
        match token {
            Token::LParen => {
                let is_type = begins_type && keyword(&before[1]) == Keyword::ARRAY;
                replaced.push(is_type);
                *token = if is_type { Token::Lt } else { Token::LParen };
            }
            Token::RParen => *token = if replaced.pop() == Some(true) { Token::Gt } else { Token::RParen },
            _ => {}
        }
        before = [std::mem::replace(&mut before[1], Token::EOF), token.clone()];
    }
}

/// Splits `is_deletedAND` into two words. The dataset builder of the SageMaker Python SDK 3 writes that.
fn split_joined_words(token: TokenWithSpan) -> Vec<TokenWithSpan> {
    let joined = matches!(&token.token, Token::Word(word)
        if word.quote_style.is_none() && word.value.eq_ignore_ascii_case("is_deletedand"));
    if !joined {
        return vec![token];
    }
    let words =
        [Token::make_word("is_deleted", None), Token::Whitespace(Whitespace::Space), Token::make_keyword("AND")];
    words.into_iter().map(|word| TokenWithSpan { token: word, span: token.span }).collect()
}

/// Adds parentheses around the rows of `VALUES 1, 2`, which the parser requires.
fn add_row_parentheses(tokens: Vec<TokenWithSpan>) -> Vec<TokenWithSpan> {
    let mut out: Vec<TokenWithSpan> = Vec::with_capacity(tokens.len());
    let mut depth = 0_usize;
    // The depths of parentheses at which there are `VALUES` without row parentheses.
    let mut bare = Vec::new();
    for (at, token) in tokens.iter().enumerate() {
        let with = |added: Token| TokenWithSpan { token: added, span: token.span };
        if bare.last() == Some(&depth) && ends_values(&token.token) {
            bare.pop();
            out.push(with(Token::RParen));
        }
        match &token.token {
            Token::Comma if bare.last() == Some(&depth) => {
                out.extend([with(Token::RParen), token.clone(), with(Token::LParen)]);
                continue;
            }
            Token::LParen => depth += 1,
            Token::RParen => depth = depth.saturating_sub(1),
            _ => {}
        }
        out.push(token.clone());
        if keyword(&token.token) == Keyword::VALUES && starts_with_value(&tokens[at + 1..]) {
            bare.push(depth);
            out.push(with(Token::LParen));
        }
    }
    if let Some(last) = out.last().filter(|_| !bare.is_empty()) {
        out.push(TokenWithSpan { token: Token::RParen, span: last.span });
    }
    out
}

fn keyword(token: &Token) -> Keyword {
    match token {
        Token::Word(word) => word.keyword,
        _ => Keyword::NoKeyword,
    }
}

/// Whether the tokens after `VALUES` begin with a value without parentheses. Otherwise `values` may be the name of a
/// column.
fn starts_with_value(tokens: &[TokenWithSpan]) -> bool {
    use Keyword::{ARRAY, CAST, DATE, FALSE, INTERVAL, MAP, NULL, ROW, TIMESTAMP, TRUE};
    let mut tokens = tokens.iter().map(|token| &token.token).filter(|token| !matches!(token, Token::Whitespace(_)));
    match tokens.next() {
        Some(Token::Number(..) | Token::SingleQuotedString(_)) => true,
        Some(Token::Word(word)) if word.keyword == Keyword::NoKeyword => tokens.next() == Some(&Token::LParen),
        Some(other) => [ARRAY, CAST, DATE, FALSE, INTERVAL, MAP, NULL, ROW, TIMESTAMP, TRUE].contains(&keyword(other)),
        None => false,
    }
}

fn ends_values(token: &Token) -> bool {
    use Keyword::{EXCEPT, FETCH, INTERSECT, LIMIT, OFFSET, ORDER, UNION};
    matches!(token, Token::RParen | Token::SemiColon)
        || [EXCEPT, FETCH, INTERSECT, LIMIT, OFFSET, ORDER, UNION].contains(&keyword(token))
}

/// Converts quoted names to lower case. DataFusion converts names without quotes.
pub(super) fn to_lower_case(token: TokenWithSpan) -> TokenWithSpan {
    let lower_case = match token.token {
        Token::Word(word) if word.quote_style.is_some() => {
            Token::Word(Word { value: word.value.to_lowercase(), ..word })
        }
        Token::DoubleQuotedString(text) => Token::DoubleQuotedString(text.to_lowercase()),
        other => other,
    };
    TokenWithSpan { token: lower_case, span: token.span }
}

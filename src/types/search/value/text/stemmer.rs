//! The stemmer of each language.

use std::borrow::Cow;

use rust_stemmers::Algorithm as Snowball2;
use snowball_stemmers_rs::Algorithm as Snowball3;

use crate::Language;

/// Longer words are not stemmed: some stemmers take quadratic time.
const WORD_BYTES_MAX: usize = 128;

/// The stem of a folded word, if it differs from the word.
pub fn stem(word: &[u8], language: Language) -> Option<Vec<u8>> {
    let text = str::from_utf8(word)
        .ok()
        .filter(|text| text.len() <= WORD_BYTES_MAX)?;
    let snowball2 = |algorithm| rust_stemmers::Stemmer::create(algorithm).stem(text);
    let snowball3 = |algorithm| snowball_stemmers_rs::Stemmer::create(algorithm).stem(text);
    let stem = match language.name() {
        "english" => snowball2(Snowball2::English),
        "arabic" => snowball2(Snowball2::Arabic),
        "danish" => snowball2(Snowball2::Danish),
        "dutch" => snowball2(Snowball2::Dutch),
        "finnish" => snowball2(Snowball2::Finnish),
        "french" => snowball2(Snowball2::French),
        "german" => snowball2(Snowball2::German),
        "greek" => snowball2(Snowball2::Greek),
        "hungarian" => snowball2(Snowball2::Hungarian),
        "italian" => snowball2(Snowball2::Italian),
        "norwegian" => snowball2(Snowball2::Norwegian),
        "portuguese" => snowball2(Snowball2::Portuguese),
        "romanian" => snowball2(Snowball2::Romanian),
        "russian" => snowball2(Snowball2::Russian),
        "spanish" => snowball2(Snowball2::Spanish),
        "swedish" => snowball2(Snowball2::Swedish),
        "tamil" => snowball2(Snowball2::Tamil),
        "turkish" => snowball2(Snowball2::Turkish),
        "armenian" => snowball3(Snowball3::Armenian),
        "basque" => snowball3(Snowball3::Basque),
        "catalan" => snowball3(Snowball3::Catalan),
        "hindi" => snowball3(Snowball3::Hindi),
        "irish" => snowball3(Snowball3::Irish),
        "lithuanian" => snowball3(Snowball3::Lithuanian),
        "nepali" => snowball3(Snowball3::Nepali),
        "serbian" => snowball3(Snowball3::Serbian),
        "yiddish" => snowball3(Snowball3::Yiddish),
        "indonesian" | "malay" => snowball3(Snowball3::Indonesian),
        "tagalog" if text.is_ascii() => Cow::Owned(tagalog(text)),
        // Chinese words are not inflected.
        _ => return None,
    };
    (stem != text && !stem.is_empty()).then(|| stem.into_owned().into_bytes())
}

/// Removes a prefix, the infix `um` or `in`, a repeated first syllable and a suffix from an ASCII word. Snowball has no Tagalog.
fn tagalog(word: &str) -> String {
    const PREFIXES: [&str; 12] = [
        "pinaka", "makipag", "nakipag", "pinag", "ipag", "maka", "naka", "mag", "nag", "pag", "ma",
        "na",
    ];
    const ROOT_LETTERS_MIN: usize = 4;
    let is_vowel = |letter: &u8| b"aeiou".contains(letter);
    let is_root = |rest: &&str| rest.len() >= ROOT_LETTERS_MIN;
    // Before a vowel, `mag` is written with a hyphen, so `maganda` is `ma` and `ganda`.
    let unprefixed = PREFIXES.iter().find_map(|prefix| {
        word.strip_prefix(prefix).filter(|rest| {
            is_root(rest) && !(prefix.ends_with('g') && is_vowel(&rest.as_bytes()[0]))
        })
    });
    let mut root = unprefixed.unwrap_or(word).to_owned();
    let onset = usize::from(!root.as_bytes().first().is_some_and(is_vowel));
    if root.len() >= ROOT_LETTERS_MIN + 2
        && matches!(&root[onset..onset + 2], "um" | "in")
        && is_vowel(&root.as_bytes()[onset + 2])
    {
        root.replace_range(onset..onset + 2, "");
    }
    let syllable = onset + 1;
    if root.len() >= ROOT_LETTERS_MIN + syllable && root[syllable..].starts_with(&root[..syllable])
    {
        root.replace_range(..syllable, "");
    }
    let unsuffixed = ["hin", "han", "in", "an"]
        .iter()
        .find_map(|suffix| root.strip_suffix(suffix).filter(is_root));
    unsuffixed.unwrap_or(&root).to_owned()
}

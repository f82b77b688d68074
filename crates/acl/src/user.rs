//! A user: whether and how it may log in, and its sets of rights. Judges requests.

use crate::catalog::{Catalog, CommandId};
use crate::error::RuleError;
use crate::password::Digest;
use crate::selector::{Defaults, Selector};

/// See the head of this file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct User {
    name: Vec<u8>,
    enabled: bool,
    nopass: bool,
    /// `sanitize-payload` or `skip-sanitize-payload`, if one was given. Payloads are always checked in full.
    sanitizes: Option<bool>,
    passwords: Vec<Digest>,
    root: Selector,
    selectors: Vec<Selector>,
    unlimited: bool,
}

/// What a command does with one of its keys. With neither, any right to the key will do.
#[derive(Clone, Copy, Debug)]
pub struct KeyUse<'a> {
    /// Its name.
    pub name: &'a [u8],
    /// What it holds is answered with, or copied.
    pub reads: bool,
    /// What it holds is changed.
    pub writes: bool,
}

/// A channel that a command publishes to or listens to.
#[derive(Clone, Copy, Debug)]
pub struct ChannelUse<'a> {
    /// Its name.
    pub name: &'a [u8],
    /// It is a pattern of names.
    pub is_pattern: bool,
}

/// The databases that a command touches.
#[derive(Clone, Copy, Debug)]
pub enum Databases<'a> {
    /// These.
    These(&'a [u32]),
    /// All that there are.
    All,
}

/// A request as a user's rights see it.
#[derive(Clone, Copy, Debug)]
pub struct Call<'a> {
    /// The command; the subcommand, if it names one.
    pub command: CommandId,
    /// Every user may run the command: it is how a client logs in or leaves.
    pub is_free: bool,
    /// The first argument behind the command's name. Of a subcommand, the argument if it has exactly one.
    pub argument: Option<&'a [u8]>,
    /// Its keys, in the order in which the command declares them.
    pub keys: &'a [KeyUse<'a>],
    /// Its channels.
    pub channels: &'a [ChannelUse<'a>],
    /// Its databases.
    pub databases: Databases<'a>,
}

/// Why a request is refused. Of several reasons the greatest is told: that of the set of rights that came furthest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Denial {
    /// A database.
    Database,
    /// The command.
    Command,
    /// The key at this place of [`Call::keys`].
    Key(usize),
    /// The channel at this place of [`Call::channels`].
    Channel(usize),
}

impl User {
    /// A user without any right or password, which cannot log in.
    pub fn new(name: &[u8], catalog: &Catalog, defaults: Defaults) -> User {
        User {
            name: name.to_vec(),
            enabled: false,
            nopass: false,
            sanitizes: None,
            passwords: Vec::new(),
            root: Selector::new(catalog, defaults.all_channels),
            selectors: Vec::new(),
            unlimited: false,
        }
    }

    /// The start of a user that a file declares. It has a flag about payloads only if its line has one, so that ACL LIST shows the
    /// lines of older files as they are.
    pub(crate) fn declared(name: &[u8], catalog: &Catalog, defaults: Defaults) -> User {
        User { sanitizes: None, ..User::new(name, catalog, defaults) }
    }

    /// Its name.
    pub fn name(&self) -> &[u8] {
        &self.name
    }

    /// Whether it may log in.
    pub fn is_enabled(&self) -> bool {
        self.enabled
    }

    /// Whether any password will do.
    pub fn needs_no_password(&self) -> bool {
        self.nopass
    }

    /// Whether it may do everything.
    #[inline]
    pub fn is_unlimited(&self) -> bool {
        self.unlimited
    }

    /// Whether it may log in with this password. That takes as long if the answer is no.
    pub fn admits(&self, password: &Digest) -> bool {
        let known = self.passwords.iter().fold(false, |found, own| found | own.matches(password));
        (known || self.nopass) && self.enabled
    }

    /// Applies one rule of ACL SETUSER.
    ///
    /// # Errors
    /// If the rule is none, or says what cannot be; then nothing has changed.
    pub fn apply(
        &mut self,
        catalog: &Catalog,
        defaults: Defaults,
        rule: &[u8],
    ) -> Result<(), RuleError> {
        match rule.to_ascii_lowercase().as_slice() {
            b"" => {}
            b"on" => self.enabled = true,
            b"off" => self.enabled = false,
            b"nopass" => {
                self.nopass = true;
                self.passwords.clear();
            }
            b"resetpass" => {
                self.nopass = false;
                self.passwords.clear();
            }
            b"sanitize-payload" => self.sanitizes = Some(true),
            b"skip-sanitize-payload" => self.sanitizes = Some(false),
            b"clearselectors" => self.selectors.clear(),
            b"reset" => {
                *self = User::new(&self.name, catalog, defaults);
                self.sanitizes = Some(true);
            }
            [b'>' | b'#' | b'<' | b'!', ..] => self.apply_password(rule)?,
            [b'(', .., b')'] => {
                let inner = rule.get(1..rule.len() - 1).unwrap_or_default();
                let mut selector = Selector::new(catalog, defaults.all_channels);
                for rule in inner.split(u8::is_ascii_whitespace).filter(|rule| !rule.is_empty()) {
                    if rule.ends_with(b")") {
                        // Read from a file, it would end the set here.
                        return Err(RuleError::Syntax);
                    }
                    selector.apply(catalog, rule)?;
                }
                self.selectors.push(selector);
            }
            _ => self.root.apply(catalog, rule)?,
        }
        let unlimited = self.all_selectors().any(Selector::is_unlimited);
        self.unlimited = unlimited;
        Ok(())
    }

    fn apply_password(&mut self, rule: &[u8]) -> Result<(), RuleError> {
        let Some((sign, text)) = rule.split_first() else { return Ok(()) };
        let digest = match sign {
            b'>' | b'<' => Digest::of(text),
            _ => Digest::parse(text).ok_or(RuleError::BadHash)?,
        };
        let known = self.passwords.iter().position(|own| *own == digest);
        match (sign, known) {
            (b'>' | b'#', None) => self.passwords.push(digest),
            (b'>' | b'#', Some(_)) => {}
            (_, Some(at)) => {
                self.passwords.remove(at);
                return Ok(());
            }
            (_, None) => return Err(RuleError::NoSuchPassword),
        }
        self.nopass = false;
        Ok(())
    }

    fn all_selectors(&self) -> impl Iterator<Item = &Selector> {
        std::iter::once(&self.root).chain(&self.selectors)
    }

    /// Judges a request: one of the sets of rights must allow all of it.
    ///
    /// # Errors
    /// Why it may not run.
    pub fn judge(&self, call: &Call<'_>) -> Result<(), Denial> {
        if self.unlimited {
            return Ok(());
        }
        let mut reason = Denial::Database;
        for selector in self.all_selectors() {
            match judge(selector, call) {
                Ok(()) => return Ok(()),
                Err(denial) => reason = reason.max(denial),
            }
        }
        Err(reason)
    }

    /// Whether a request may read keys that it does not name, as SORT does with BY and GET: only where a set of rights that
    /// allows the request allows to read every key.
    pub fn reads_all_keys(&self, call: &Call<'_>) -> bool {
        self.unlimited
            || self
                .all_selectors()
                .any(|selector| selector.reads_all_keys() && judge(selector, call).is_ok())
    }

    /// Whether a set of rights that allows a request also allows writing every key that begins with `prefix`.
    pub fn writes_prefix(&self, call: &Call<'_>, prefix: &[u8]) -> bool {
        self.unlimited
            || self
                .all_selectors()
                .any(|selector| selector.writes_prefix(prefix) && judge(selector, call).is_ok())
    }

    /// Whether it may read every key that begins with `prefix`, in some database.
    pub fn reads_prefix(&self, prefix: &[u8]) -> bool {
        self.unlimited || self.all_selectors().any(|selector| selector.covers_prefix(prefix, false))
    }

    /// Whether no request of it is refused for the names of its keys.
    pub fn treats_keys_alike(&self) -> bool {
        self.unlimited
            || self
                .all_selectors()
                .all(|it| it.covers_prefix(b"", true) && it.covers_prefix(b"", false))
    }

    /// Whether it may listen to a channel, or to a pattern of channels.
    pub fn allows_channel(&self, name: &[u8], is_pattern: bool) -> bool {
        self.unlimited || self.all_selectors().any(|own| own.allows_channel(name, is_pattern))
    }

    /// The words of ACL GETUSER's `flags`.
    pub fn flags(&self) -> Vec<&'static str> {
        let mut flags = vec![if self.enabled { "on" } else { "off" }];
        if self.nopass {
            flags.push("nopass");
        }
        match self.sanitizes {
            Some(true) => flags.push("sanitize-payload"),
            Some(false) => flags.push("skip-sanitize-payload"),
            None => {}
        }
        flags
    }

    /// The digests of its passwords.
    pub fn passwords(&self) -> &[Digest] {
        &self.passwords
    }

    /// Its own set of rights.
    pub fn root(&self) -> &Selector {
        &self.root
    }

    /// Its further sets of rights.
    pub fn selectors(&self) -> &[Selector] {
        &self.selectors
    }

    /// The rules that make this user, as ACL LIST and ACL files have them behind its name.
    pub fn describe(&self, catalog: &Catalog) -> Vec<u8> {
        let mut parts: Vec<Vec<u8>> =
            self.flags().into_iter().map(|flag| flag.as_bytes().to_vec()).collect();
        parts.extend(self.passwords.iter().map(|digest| format!("#{digest}").into_bytes()));
        parts.push(self.root.describe(catalog));
        let each = |selector: &Selector| [b"(", &*selector.describe(catalog), b")"].concat();
        parts.extend(self.selectors.iter().map(each));
        parts.join(&b' ')
    }
}

fn judge(selector: &Selector, call: &Call<'_>) -> Result<(), Denial> {
    let allowed = call.is_free
        || selector.allows_command(call.command)
        || call.argument.is_some_and(|first| selector.allows_argument(call.command, first));
    let databases = match call.databases {
        Databases::These(numbers) => numbers.iter().all(|number| selector.allows_database(*number)),
        Databases::All => selector.describe_databases().is_none(),
    };
    if !databases {
        return Err(Denial::Database);
    }
    if !allowed {
        return Err(Denial::Command);
    }
    let refused = |key: &KeyUse<'_>| !selector.allows_key(key.name, key.reads, key.writes);
    if let Some(at) = call.keys.iter().position(refused) {
        return Err(Denial::Key(at));
    }
    let refused =
        |channel: &ChannelUse<'_>| !selector.allows_channel(channel.name, channel.is_pattern);
    match call.channels.iter().position(refused) {
        Some(at) => Err(Denial::Channel(at)),
        None => Ok(()),
    }
}

/// Puts the words of a set of rights in parentheses together again where they came as several arguments.
///
/// # Errors
/// The word that begins a set without an end.
pub fn join_selectors(words: &[&[u8]]) -> Result<Vec<Vec<u8>>, Vec<u8>> {
    let mut rules: Vec<Vec<u8>> = Vec::with_capacity(words.len());
    let mut open: Option<&[u8]> = None;
    for word in words {
        match rules.last_mut().filter(|_| open.is_some()) {
            Some(rule) => {
                rule.push(b' ');
                rule.extend_from_slice(word);
            }
            None => rules.push(word.to_vec()),
        }
        let begins = open.is_none() && word.starts_with(b"(");
        if word.ends_with(b")") {
            open = None;
        } else if begins {
            open = Some(word);
        }
    }
    match open {
        Some(word) => Err(word.to_vec()),
        None => Ok(rules),
    }
}

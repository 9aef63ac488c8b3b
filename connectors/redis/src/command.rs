//! The values of the option `command`: what each makes of a row's columns, and of a retraction.

use ArgumentRole::{Field, Key, Member, Number, Value};
use RedisRetraction::{Negate, Remove, Skip};
use holdfast_dataflow::connector::ConnectorError;
use holdfast_dataflow::options::Options;

/// What an argument is to its command.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ArgumentRole {
    Key,
    /// Of a hash.
    Field,
    /// Of a set or a sorted set.
    Member,
    Value,
    /// A score or an increment.
    Number,
}

impl ArgumentRole {
    /// Whether it is part of what names the entry that a row writes.
    pub(super) fn identifies(self) -> bool {
        matches!(self, Key | Field | Member)
    }

    pub(super) fn name(self) -> &'static str {
        match self {
            Key => "key",
            Field => "field",
            Member => "member",
            Value => "value",
            Number => "number",
        }
    }
}

/// What a `-U` or `-D` row does.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum RedisRetraction {
    /// This command removes the entry.
    Remove(&'static str),
    /// The same command, with the negated number.
    Negate,
    /// The command cannot be undone, so only jobs of earlier releases send it retractions.
    Skip,
}

/// A command that a table writes with.
#[derive(Clone, Copy)]
pub(super) struct RedisCommand {
    pub name: &'static str,
    pub roles: &'static [ArgumentRole],
    pub retraction: RedisRetraction,
}

const COMMANDS: &[(&str, &[ArgumentRole], RedisRetraction)] = &[
    ("SET", &[Key, Value], Remove("DEL")),
    ("HSET", &[Key, Field, Value], Remove("HDEL")),
    ("HMSET", &[Key, Field, Value], Remove("HDEL")),
    ("SADD", &[Key, Member], Remove("SREM")),
    ("ZADD", &[Key, Number, Member], Remove("ZREM")),
    ("INCRBY", &[Key, Number], Negate),
    ("INCRBYFLOAT", &[Key, Number], Negate),
    ("DECRBY", &[Key, Number], Negate),
    ("HINCRBY", &[Key, Field, Number], Negate),
    ("HINCRBYFLOAT", &[Key, Field, Number], Negate),
    ("ZINCRBY", &[Key, Number, Member], Negate),
    ("LPUSH", &[Key, Value], Skip),
    ("RPUSH", &[Key, Value], Skip),
    ("PUBLISH", &[Key, Value], Skip),
    ("PFADD", &[Key, Value], Skip),
    ("DEL", &[Key], Skip),
    ("HDEL", &[Key, Field], Skip),
    ("SREM", &[Key, Member], Skip),
    ("ZREM", &[Key, Member], Skip),
];

/// The commands with [`RedisRetraction::Skip`].
pub(super) const IRREVERSIBLE: &[&str] = &[
    "LPUSH", "RPUSH", "PUBLISH", "PFADD", "DEL", "HDEL", "SREM", "ZREM",
];

impl RedisCommand {
    /// What `TYPE` answers for the keys of a command.
    pub(super) fn key_type(name: &str) -> &'static str {
        match name {
            "SADD" | "SREM" => "set",
            "LPUSH" | "RPUSH" => "list",
            _ if name.starts_with('H') => "hash",
            _ if name.starts_with('Z') => "zset",
            _ => "string",
        }
    }

    pub(super) fn new(options: &Options<'_>) -> Result<Self, ConnectorError> {
        let written = options.required("command", "the Redis command for each row, such as SET or HSET")?;
        let written = written.to_ascii_uppercase();
        let name = match written.as_str() {
            "SETEX" if options.text("ttl").or(options.text("key.ttl")).is_none() => {
                return Err(options.invalid("command", "needs a 'ttl' in seconds"));
            }
            "GET" | "SETEX" => "SET",
            "HGET" => "HSET",
            other => other,
        };
        let &(name, roles, retraction) = COMMANDS.iter().find(|known| known.0 == name).ok_or_else(|| {
            let names: Vec<&str> = COMMANDS.iter().map(|known| known.0).collect();
            options.invalid("command", &format!("must be one of {}", names.join(", ")))
        })?;
        Ok(Self {
            name,
            roles,
            retraction,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_planner_knows_each_command_that_skips_retractions() {
        let skipping = COMMANDS.iter().filter(|command| command.2 == Skip);
        assert_eq!(Vec::from_iter(skipping.map(|command| command.0)), IRREVERSIBLE);
    }
}

//! The commands of release 0.4 as one enum, for programs of earlier releases. It cannot grow, so new code does not use it.
#![allow(deprecated, reason = "this file defines the deprecated items")]

use crate::{
    avro::{AvroError, Decoder, Schema},
    schema::*,
};

macro_rules! any_command {
    ($($command:ident)*) => {
        /// Any command that release 0.4 has.
        #[deprecated(note = "it lacks newer commands: use the struct of each command")]
        #[derive(Debug, Clone, PartialEq, Eq)]
        pub enum AnyCommand {
            $(
                #[doc = concat!("See [`", stringify!($command), "`].")]
                $command($command),
            )*
        }

        impl AnyCommand {
            /// See [`Command::object_id`].
            #[must_use]
            pub fn object_id(&self) -> &str {
                match self {
                    $(Self::$command(command) => command.object_id(),)*
                }
            }
        }

        /// Decodes an [`AnyCommand`].
        #[deprecated(note = "it skips newer commands: use a `Decoder` for each command")]
        #[derive(Debug)]
        #[allow(non_snake_case, reason = "each field is named after its command")]
        pub struct CommandDecoder {
            $($command: Decoder<$command>,)*
        }

        impl CommandDecoder {
            /// Parses the schemas of the commands.
            ///
            /// # Errors
            /// A schema is invalid.
            pub fn new() -> Result<Self, AvroError> {
                Ok(Self { $($command: Decoder::new(COMMAND_SCHEMAS[$command::INDEX])?,)* })
            }

            /// Decodes a datum that was written with the schema `writer`. Returns `None` if it is none of these commands.
            ///
            /// # Errors
            /// Fails like [`Decoder::decode`].
            pub fn decode(&self, writer: &Schema, datum: &[u8]) -> Result<Option<AnyCommand>, AvroError> {
                $(if writer.name == self.$command.name() {
                    return Ok(Some(AnyCommand::$command(self.$command.decode(writer, datum)?)));
                })*
                Ok(None)
            }
        }
    };
}

any_command! {
    SetState ClearOverride SetAcknowledgement ClearAcknowledgement SetSilence ClearSilence DeleteObject WithdrawVote MuteAgent UnmuteAgent
}

//! A daemon works on while other nodes send too much.

//! Errors of scripts and functions.

use super::ErrorReply;

texts! {
    /// A function may need other shards than when its request was planned.
    LIBRARY_REPLACED = "TRYAGAIN The function was not called, because its library was replaced while the request was queued";
    /// EVALSHA of a script that is not cached.
    NO_SCRIPT = "NOSCRIPT No matching script. Please use EVAL.";
    /// SCRIPT SHOW of an unknown digest.
    NO_SCRIPT_TO_SHOW = "NOSCRIPT No matching script.";
    /// A script or function runs too long.
    BUSY_SCRIPT = "BUSY Redis is busy running a script. You can only call SCRIPT KILL or SHUTDOWN NOSAVE.";
    /// SCRIPT KILL while a function runs too long.
    BUSY_FUNCTION = "BUSY Redis is busy running a script. You can only call FUNCTION KILL or SHUTDOWN NOSAVE.";
    /// SCRIPT KILL with nothing to kill.
    NOT_BUSY = "NOTBUSY No scripts in execution right now.";
    /// SCRIPT KILL of a script that has written.
    UNKILLABLE = "UNKILLABLE Sorry the script already executed write commands against the dataset. You can either wait the script termination or kill the server in a hard way using the SHUTDOWN NOSAVE command.";
    /// FCALL of a function that no library has.
    FUNCTION_NOT_FOUND = "ERR Function not found";
    /// FCALL with a number of keys that is none.
    BAD_NUMBER_OF_KEYS = "ERR Bad number of keys provided";
    /// SCRIPT FLUSH with an option it does not know.
    SCRIPT_FLUSH_OPTION = "ERR SCRIPT FLUSH only support SYNC|ASYNC option";
    /// SCRIPT DEBUG with a mode it does not know.
    SCRIPT_DEBUG_MODE = "ERR Use SCRIPT DEBUG YES/SYNC/NO";
    /// SCRIPT DEBUG YES.
    NO_SCRIPT_DEBUGGER = "ERR the Lua debugger is not available in Slotwise, see docs/compatibility.md";
    /// EVAL_RO of a script that declares itself without the flag `no-writes`.
    SCRIPT_MAY_WRITE = "ERR Can not execute a script with write flag using *_ro command.";
}

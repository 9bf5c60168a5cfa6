//! Templates of commands on consumer groups, bitmaps and `HyperLogLog` counters, and of commands
//! that combine sets. `generator.rs` describes their syntax.
//!
//! The streams `q1` and `q2` are created only with a group, because a stream counts its entries
//! exactly only from its first group on. Idle times differ by hours, so that timing is irrelevant.

pub(super) const GROUPS: &str = "XGROUP CREATE %Q %group %start MKSTREAM ?%read|\
    XGROUP CREATE %q %group %start ?%read|XGROUP SETID %q %group %start ?%read|%teardown|\
    !XGROUP CREATECONSUMER %q %group %consumer|XADD %Q NOMKSTREAM %next-* %m %m|\
    XADD %Q NOMKSTREAM %next-* %m %m|XADD %Q NOMKSTREAM %next-* %m %m|XDEL %Q %recent %recent|\
    XREADGROUP GROUP %group %consumer ?%xcount ?%noack STREAMS %q %unread|\
    XREADGROUP GROUP %group %consumer COUNT 1 STREAMS %Q >|\
    XREADGROUP GROUP %group %consumer ?%block STREAMS q1 q2 %unread %unread|\
    XACK %q %group %id ?%id|XACK %Q %group &%recent|XPENDING %q %group|\
    XPENDING %q %group ?%idle %from %from %many ?%consumer|XPENDING %Q %group - + 100 ?%consumer|\
    XCLAIM %q %group %consumer %minidle &%recent ?%claim ?%claim|\
    XAUTOCLAIM %q %group %consumer %minidle %from ?%xcount ?JUSTID|\
    !XINFO GROUPS %q|!XINFO CONSUMERS %q %group|!XINFO STREAM %q|!XINFO STREAM %q FULL ?%xcount";

pub(super) const SMALL_FAMILIES: &str = "SETBIT %b %bitoffset %bit|GETBIT %b %bitoffset|\
    BITCOUNT %b|BITCOUNT %b %far %far ?%unit|BITPOS %b %bit ?%near ?%near|\
    BITPOS %b %bit %far %far %unit|BITOP %logic %B %b ?%b|GET %B|\
    PFADD %p ?%m|PFADD %p &%m|PFCOUNT %p ?%p|PFMERGE %p ?%p ?%p|\
    SUNIONSTORE eout %e ?%e|SINTERSTORE eout %e ?%C|SDIFFSTORE eout %e ?eout|SMEMBERS eout|\
    SINTERCARD 2 %e ?%e ?%cap|ZINTERCARD %sources ?%cap|ZDIFF %sources ?WITHSCORES|\
    ZUNION %sources ?%combine ?WITHSCORES|ZINTER %sources ?%combine ?WITHSCORES|\
    ZUNIONSTORE zout %sources ?%combine|ZINTERSTORE zout %sources ?%combine|\
    ZDIFFSTORE zout %sources|ZRANGESTORE zout %z %rank %rank ?REV|\
    ZRANGESTORE zout %z %bound %bound BYSCORE ?REV ?%limit|ZRANGE zout 0 -1 WITHSCORES|\
    ZMPOP 2 absent %z %extreme ?%popcount|BZMPOP %timeout 1 %z %extreme ?%popcount|\
    ZRANDMEMBER %z ?%near|ZRANDMEMBER %z %near WITHSCORES|HRANDFIELD %C ?%near|\
    HRANDFIELD %G %near WITHVALUES|OBJECT ENCODING ?absent";

/// Returns the usual and the rare choices for a placeholder.
pub(super) fn choices(placeholder: &str) -> Option<(&'static str, &'static str)> {
    Some(match placeholder {
        "%Q" => ("q1|q1|q2", "q1"),
        "%q" => ("%Q", "absent|l1"),
        "%group" => ("a|a|b", "é"),
        "%consumer" => ("ann|bob", "%m"),
        "%start" => ("0|$|%recent", "%id"),
        "%read" => ("ENTRIESREAD 0|entriesread -1", "ENTRIESREAD -2|ENTRIESREAD x|x"),
        "%teardown" => (
            "XGROUP DELCONSUMER %q %group %consumer|XTRIM %Q MAXLEN %many",
            "XGROUP DESTROY %q %group|RENAME q1 q2|COPY q1 q2 REPLACE",
        ),
        "%noack" => ("COUNT 2|COUNT 1|NOACK", "x"),
        "%unread" => (">|>|0|%recent", "$|!+|x"),
        "%minidle" => ("0|0|50000000", "x|-1"),
        "%idle" => ("IDLE %minidle", "IDLE"),
        "%claim" => (
            "FORCE|JUSTID|IDLE 90000000|TIME 1000|RETRYCOUNT %few|LASTID %recent",
            "x|IDLE x|TIME x|RETRYCOUNT x",
        ),

        "%B" => ("b1|b2", "b1"),
        "%b" => ("%B", "%c"),
        "%bit" => ("0|1|1", "2|x"),
        "%unit" => ("BIT|byte", "!x|bit"),
        "%logic" => ("AND|OR|xor|NOT", "x"),
        "%p" => ("p1|p2", "p3"),
        "%cap" => ("LIMIT %count", "LIMIT|x"),
        "%sources" => ("2 %z %z|2 %z %e|1 %z", "0 %z|x %z|2 %z %C|9 %z"),
        "%combine" => ("WEIGHTS 2 0.5|AGGREGATE MIN|aggregate max", "WEIGHTS x 1|AGGREGATE x"),
        "%extreme" => ("MIN|max", "x"),
        _ => return None,
    })
}

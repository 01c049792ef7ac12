package disk

import (
	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn/drivers/nbd/client"
)

// journal holds the writes that the server has acknowledged but not yet flushed. A server that
// loses power loses these writes. The kernel would not notice, and would assume that its next flush
// had made them durable, so the relay replays them.
type journal struct {
	// changes holds the unflushed changes in the order in which the server acknowledged them. Each
	// one's sequence number is in its after field.
	changes      []*exchange
	size         int64  // memory used by changes, in bytes
	acknowledged uint64 // total number of acknowledged changes
	// verifier identifies the server instance that has received all journaled changes.
	verifier string
	lost     bool // a change was lost, so the kernel's next flush must fail
}

// memorySize returns the memory that journaling the change uses, including overhead.
func (x *exchange) memorySize() int64 { return int64(len(x.data)) + 128 }

// recordReply updates the journal for a reply from the server. If an acknowledged change was lost,
// it makes the kernel's next flush fail.
func (j *journal) recordReply(x *exchange, reply *client.Reply) {
	switch x.Command {
	case client.Read:
	case client.Flush:
		j.recordFlush(x, reply)
	default:
		if reply.Error != 0 {
			return
		}
		// Journal FUA writes too. Otherwise a replay of an older write to the same range would
		// overwrite them.
		j.acknowledged++
		x.after = j.acknowledged
		j.changes = append(j.changes, x)
		j.size += x.memorySize()
	}
}

func (j *journal) recordFlush(x *exchange, reply *client.Reply) {
	if reply.Error != 0 && x.Cookie != ownCookie {
		return // The flush failed, and the kernel receives that error in the reply.
	}
	if reply.Error != 0 {
		j.lost = true
	}
	covered := 0
	for covered < len(j.changes) && j.changes[covered].after <= x.after {
		j.size -= j.changes[covered].memorySize()
		covered++
	}
	clear(j.changes[:covered])
	j.changes = j.changes[covered:]
	if j.lost && x.Cookie != ownCookie {
		j.lost, reply.Error = false, uint32(unix.EIO)
	}
}

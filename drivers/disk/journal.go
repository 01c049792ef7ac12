package disk

import (
	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn/drivers/nbd/client"
)

// journal keeps the changes that a server has answered and may still lose: a server that loses its power forgets what was not flushed. The
// kernel does not know that, and would take the next flush for theirs.
type journal struct {
	changes  []*exchange // in the order in which they were answered; after is their number
	size     int64       // bytes
	answered uint64      // changes, ever
	verifier string      // of the server that has all of changes
	lost     bool        // one is gone for good, and the next flush has to say so
}

// cost of keeping a change, with what the list itself takes.
func (x *exchange) cost() int64 { return int64(len(x.data)) + 128 }

// note is told of every answer, and corrects the one to a flush that does not hold.
func (j *journal) note(x *exchange, reply *client.Reply) {
	switch x.Command {
	case client.Read:
	case client.Flush:
		j.flushed(x, reply)
	default:
		if reply.Error != 0 {
			return
		}
		// Also one that went to the disk at once: an older one to the same place would be repeated without it.
		j.answered++
		x.after = j.answered
		j.changes = append(j.changes, x)
		j.size += x.cost()
	}
}

func (j *journal) flushed(x *exchange, reply *client.Reply) {
	if reply.Error != 0 && x.Cookie != ownCookie {
		return // the kernel is told
	}
	if reply.Error != 0 {
		j.lost = true
	}
	covered := 0
	for covered < len(j.changes) && j.changes[covered].after <= x.after {
		j.size -= j.changes[covered].cost()
		covered++
	}
	clear(j.changes[:covered])
	j.changes = j.changes[covered:]
	if j.lost && x.Cookie != ownCookie {
		j.lost, reply.Error = false, uint32(unix.EIO)
	}
}

package localdisk

import (
	"bytes"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/nbd/client"
)

// queueSettings makes each request of a host arrive as one while operations are limited. The kernel
// would merge adjacent ones that wait, and split those above 128 KiB.
type queueSettings struct {
	isWanted atomic.Bool
	mu       sync.Mutex
	replaced map[string]string // nil unless the settings are changed
}

// zeroRuns recognizes the WRITE SAME of tgtd, which writes one sector at a time. If each counted as an
// operation, the command would outlast the host's timeout.
type zeroRuns struct {
	ends [32]uint64 // where the recent runs continue; tgtd has 16 threads
	next int
}

// continues reports whether a request adds one sector of zeros to a run, within the same MiB.
func (z *zeroRuns) continues(q client.Request, data []byte) bool {
	if q.Command != client.Write || len(data) > LoopBlockSize || bytes.Count(data, []byte{0}) != len(data) {
		return false
	}
	i := slices.Index(z.ends[:], q.Offset)
	isKnown := i >= 0 && q.Offset != 0 // Unused entries are 0.
	if !isKnown {
		i, z.next = z.next, (z.next+1)%len(z.ends)
	}
	z.ends[i] = q.Offset + uint64(len(data))
	return isKnown && q.Offset%(1<<20) != 0
}

// SetRate limits the device's requests. It does not block.
func (d *device) SetRate(rate cairn.Rate) {
	d.executor.Limiter.SetRate(rate)
	if isWanted := rate.Operations != 0; d.queue.isWanted.Swap(isWanted) != isWanted {
		go d.updateQueue() // The kernel may wait for the requests, and those for a primary.
	}
}

func (d *device) Lift() (end func()) { return d.executor.Limiter.Lift() }

func (d *device) updateQueue() {
	q := &d.queue
	q.mu.Lock()
	defer q.mu.Unlock()
	switch isWanted := q.isWanted.Load(); {
	case !isWanted:
		for name, value := range q.replaced {
			_ = os.WriteFile(d.queuePath(name), []byte(value), 0) // The device works with either value.
		}
		q.replaced = nil
	case q.replaced == nil:
		q.replaced = make(map[string]string)
		for name, value := range map[string]string{"nomerges": "2", "max_sectors_kb": "1024"} {
			old, err := os.ReadFile(d.queuePath(name))
			if err == nil {
				q.replaced[name] = string(old)
				err = os.WriteFile(d.queuePath(name), []byte(value), 0)
			}
			if err != nil {
				d.logger.Warn("the limit of operations counts requests as the kernel merges and splits them", "error", err)
			}
		}
	}
}

// restoreQueue must follow Interrupt. The kernel would retain the settings for the device's next user.
func (d *device) restoreQueue() {
	d.queue.isWanted.Store(false)
	d.updateQueue()
}

func (d *device) queuePath(name string) string {
	return filepath.Join("/sys/block", filepath.Base(d.path), "queue", name)
}

package main

import (
	"context"
	"fmt"
	"sort"
	"strings"
	"sync"
	"time"

	"github.com/cairn-storage/cairn/chaos/dav"
	"github.com/cairn-storage/cairn/chaos/local"
)

// journal is a test client that writes numbered records (small files) to a share, one after another
// and always through the same URL. It retries each write until it is acknowledged, and stores the
// time of the acknowledgement.
type journal struct {
	files *dav.Client

	mu      sync.Mutex
	acks    []time.Time   // acknowledgement times, indexed by record number
	nextAck chan struct{} // closed at the next acknowledgement

	stop context.CancelFunc
	done chan struct{}
}

// startRecordWriter starts writing numbered records (small files) to a share. Call stopAndWait to
// stop it.
func startRecordWriter(ctx context.Context, files *dav.Client) *journal {
	ctx, stop := context.WithCancel(ctx)
	j := &journal{files: files, nextAck: make(chan struct{}), stop: stop, done: make(chan struct{})}
	go j.writeRecords(ctx)
	return j
}

// stopAndWait stops the writer and returns the acknowledgement times.
func (j *journal) stopAndWait() []time.Time {
	j.stop()
	<-j.done
	return j.acks
}

func fileNameOfRecord(n int) string { return fmt.Sprintf("record-%06d", n) }

func contentOfRecord(n int) string { return fmt.Sprintf("this is record %d\n", n) }

func (j *journal) writeRecords(ctx context.Context) {
	defer close(j.done)
	for n := 0; ctx.Err() == nil; {
		text := contentOfRecord(n)
		if err := j.files.Put(ctx, fileNameOfRecord(n), strings.NewReader(text), int64(len(text))); err != nil {
			local.Pause(ctx, 10*time.Millisecond)
			continue
		}
		j.recordAck()
		n++
	}
}

func (j *journal) recordAck() {
	j.mu.Lock()
	defer j.mu.Unlock()
	j.acks = append(j.acks, time.Now())
	close(j.nextAck)
	j.nextAck = make(chan struct{})
}

// waitForAcks waits for count writes to be acknowledged after the given time. It returns the time
// of the first such acknowledgement.
func (j *journal) waitForAcks(ctx context.Context, count int, after time.Time) (first time.Time, err error) {
	for {
		j.mu.Lock()
		began := sort.Search(len(j.acks), func(i int) bool { return j.acks[i].After(after) })
		found, moved := j.acks[began:], j.nextAck
		j.mu.Unlock()
		if len(found) >= count {
			return found[0], nil
		}
		select {
		case <-moved:
		case <-ctx.Done():
			return first, fmt.Errorf("%d of %d records were acknowledged: %w", len(found), count, ctx.Err())
		}
	}
}

// loss describes the records that a failover lost.
type loss struct {
	records  []int     // numbers of the acknowledged records that are missing
	earliest time.Time // acknowledgement time of the first missing record
}

// findLostRecords returns the acknowledged records that a failover lost. It returns an error
// unless:
//   - every record acknowledged from earliestFailover on survived;
//   - the lost records are the last ones acknowledged before earliestFailover; and
//   - no lost record is older than syncedUntil, the time up to which the standby had all writes
//     according to the failover event.
func findLostRecords(acks []time.Time, earliestFailover, syncedUntil time.Time, survived func(n int) bool) (loss, error) {
	var l loss
	for n, at := range acks {
		switch here := survived(n); {
		case here && len(l.records) > 0 && at.Before(earliestFailover):
			return l, fmt.Errorf("mismatch: record %d is there, and record %d, which was acknowledged before it, is not", n, l.records[0])
		case here:
		case !at.Before(earliestFailover):
			return l, fmt.Errorf("mismatch: record %d is missing, and was acknowledged after the failover", n)
		case at.Before(syncedUntil):
			return l, fmt.Errorf("mismatch: record %d is missing, and was acknowledged %s before the shown window", n, roundDuration(syncedUntil.Sub(at)))
		default:
			if len(l.records) == 0 {
				l.earliest = at
			}
			l.records = append(l.records, n)
		}
	}
	return l, nil
}

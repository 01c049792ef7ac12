package iostat

import (
	"fmt"
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/history"
)

// BenchmarkCountRequest does what the NBD server does for each read and write.
func BenchmarkCountRequest(b *testing.B) {
	var c Counters
	for base := time.Now(); b.Loop(); {
		start := time.Since(base)
		c.Reads.AddBytes(4096)
		c.Reads.AddOp(time.Since(base) - start)
	}
}

func BenchmarkTenThousandIdleShares(b *testing.B) {
	m := &Meter{History: &history.Recorder{}, replicas: make(map[cairn.ReplicaID]*replicaStats), sampledAt: time.Now()}
	counters, rows := make(map[cairn.ReplicaID]*Counters), []*Activity(nil)
	for i := range 10_000 {
		id := fmt.Sprintf("%036d", i)
		counters[cairn.ReplicaID(id)], rows = &Counters{}, append(rows, &Activity{Share: cairn.ShareID(id), Used: int64(i * 7919 % 10_000), Size: 10_000})
	}
	b.Run("sample", func(b *testing.B) {
		for b.Loop() {
			now := time.Now()
			for id, c := range counters {
				m.updateReplica(id, c.Reading(), now)
			}
			m.finishSample(now)
		}
	})
	b.Run("rank", func(b *testing.B) {
		for b.Loop() {
			Busiest(rows, 10)
			Fullest(rows, 10)
		}
	})
}

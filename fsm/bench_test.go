package fsm

import (
	"fmt"
	"io"
	"testing"

	"github.com/cairn-storage/cairn"
)

const benchShares = 100_000

// newLargeMachine returns a machine with as many shares as a large cluster has.
func newLargeMachine(b *testing.B) *Machine {
	b.Helper()
	m := newSmallMachine(b)
	for i := range benchShares {
		applyNextLogEntry(b, m, encodeCreateShare(b, i))
	}
	return m
}

// encodeCreateShare returns a realistic log entry that creates share number i.
func encodeCreateShare(b *testing.B, i int) []byte {
	b.Helper()
	c := newCreateShareCommand(fmt.Sprintf("0190f3c2-7e7a-7b3e-9a54-%012x", i), 1<<20)
	c.Share.Metadata = map[string]string{"owner": "alice"}
	data := Encode(Meta{Token: fmt.Sprintf("3f0e4a52-94f5-4f55-8d4c-%012x", i), At: int64(i), Actor: "user/alice"}, c)
	return data
}

func applyNextLogEntry(b *testing.B, m *Machine, data []byte) {
	if r := m.Apply(m.live.index+1, data); r.Err != nil {
		b.Fatal(r.Err)
	}
}

func BenchmarkApplyCreateShare(b *testing.B) {
	m := newLargeMachine(b)
	entries := make([][]byte, b.N)
	for i := range entries {
		entries[i] = encodeCreateShare(b, benchShares+i)
	}
	b.ReportAllocs()
	b.ResetTimer()
	for _, data := range entries {
		applyNextLogEntry(b, m, data)
	}
}

// BenchmarkViewAfterApply measures the worst case for copy-on-write: a view after every entry.
func BenchmarkViewAfterApply(b *testing.B) {
	m := newLargeMachine(b)
	entries := make([][]byte, b.N)
	for i := range entries {
		entries[i] = encodeCreateShare(b, benchShares+i)
	}
	b.ReportAllocs()
	b.ResetTimer()
	for _, data := range entries {
		applyNextLogEntry(b, m, data)
		m.View()
	}
}

func BenchmarkApplyReplicaReport(b *testing.B) {
	m := newLargeMachine(b)
	entries := make([][]byte, 2)
	for i, code := range []cairn.FaultCode{"", cairn.FaultExport} {
		data := Encode(Meta{At: 1}, &ReportReplica{
			Node: "n1", Replica: m.View().Share("s1").Active, Generation: m.View().Replica("r-s1").Generation, Epoch: 1,
			Have: cairn.ReplicaHave{Presence: cairn.Present, Size: 1 << 30, Fault: cairn.Fault{Code: code, Message: "x"}},
		})
		entries[i] = data
	}
	b.ReportAllocs()
	b.ResetTimer()
	for i := range b.N {
		applyNextLogEntry(b, m, entries[i%2])
	}
}

func BenchmarkSnapshot(b *testing.B) {
	s := newLargeMachine(b).Snapshot()
	n, err := s.WriteTo(io.Discard)
	if err != nil {
		b.Fatal(err)
	}
	b.SetBytes(n)
	b.ReportAllocs()
	b.ResetTimer()
	for range b.N {
		if _, err := s.WriteTo(io.Discard); err != nil {
			b.Fatal(err)
		}
	}
}

func BenchmarkRestore(b *testing.B) {
	full := newLargeMachine(b)
	var size int64
	for range b.N {
		r, w := io.Pipe()
		go func() {
			n, err := full.Snapshot().WriteTo(w)
			size = n
			w.CloseWithError(err)
		}()
		if err := New().Restore(r); err != nil {
			b.Fatal(err)
		}
	}
	b.SetBytes(size)
}

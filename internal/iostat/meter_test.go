package iostat

import (
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/history"
)

func waitForSamples(n time.Duration) {
	time.Sleep(n * minInterval)
	synctest.Wait()
}

func TestMeterAveragesCounters(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var busy atomic.Pointer[Counters]
		busy.Store(&Counters{})
		var idle Counters
		m := &Meter{History: &history.Recorder{}, Collect: func(add func(cairn.ReplicaID, Reading)) int {
			add("idle", idle.Reading())
			if c := busy.Load(); c != nil {
				add("busy", c.Reading())
			}
			return 3
		}}
		go m.Run(t.Context())
		waitForSamples(2)
		for range 6 {
			busy.Load().Writes.AddBytes(1000)
			busy.Load().Writes.AddOp(time.Second / 4)
		}
		waitForSamples(1)
		if got, _ := m.Read("busy"); got.Rates != (Amounts{WriteOps: 1, WriteBytes: 1000, TimedOps: 1, Seconds: 0.25}) || got.Rates.Latency() != 0.25 {
			t.Errorf("6 writes in 6 s: %+v", got)
		}
		waitForSamples(3)
		if got, ok := m.Read("busy"); !ok || got.Rates != (Amounts{}) || got.Rates.Latency() != -1 || got.Total.WriteBytes != 6000 {
			t.Errorf("after 6 s without I/O: %+v, %v", got, ok)
		}
		for subject, want := range map[string]struct {
			series int
			bytes  float64
		}{"busy": {5, 500}, NodeSubject: {5, 500}, "idle": {1, 0}} {
			names, stored := SeriesNames(subject), 0
			last := make([]float64, len(names))
			for i, name := range names {
				if series, ok := m.History.Read(name, time.Now()); ok {
					last[i] = float64(series.Values[len(series.Values)-1])
					stored++
				}
			}
			if got, _ := DecodeStep(func(i int) float64 { return last[i] }); got.WriteBytes != want.bytes || stored != want.series {
				t.Errorf("history of %s: %+v in %d series, want %+v", subject, got, stored, want)
			}
		}

		again := &Counters{}
		again.Writes.AddBytes(7000)
		busy.Store(again)
		waitForSamples(1)
		if got, _ := m.Read("busy"); got.Total.WriteBytes != 13000 {
			t.Errorf("after a new export: %+v", got)
		}
		busy.Store(nil)
		waitForSamples(1)
		if got, ok := m.Read("busy"); ok {
			t.Errorf("without an export: %+v", got)
		}
	})
}

func TestMeterIgnoresPastAndResetOfDevices(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		totals := []float64{1e9, 1e9 + 10, 5, 25}
		m := &Meter{History: &history.Recorder{}, Collect: func(add func(cairn.ReplicaID, Reading)) int {
			add("r", Reading{Amounts{ReadBytes: totals[0]}, source{path: "device"}})
			totals = totals[1:]
			return 1
		}}
		go m.Run(t.Context())
		waitForSamples(1)
		if got, ok := m.Read("r"); ok {
			t.Errorf("after one sample: %+v", got)
		}
		if _, ok := m.History.Read(SeriesNames(NodeSubject)[0], time.Now()); ok {
			t.Error("the node counts as measured, although none of its exports is")
		}
		waitForSamples(3)
		if got, _ := m.Read("r"); got.Total.ReadBytes != 30 {
			t.Errorf("%+v, want 30 bytes", got)
		}
	})
}

package history

import (
	"math"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"pgregory.net/rapid"
)

func timeOfStep(step int64) time.Time { return time.Unix(0, step*int64(Step)) }

// TestRecorderMatchesModel compares the recorder with a map of all recorded values, while the clock
// advances, jumps and goes back, and the file is saved and reloaded.
func TestRecorderMatchesModel(t *testing.T) {
	path := filepath.Join(t.TempDir(), "history")
	rapid.Check(t, func(t *rapid.T) {
		r := &Recorder{}
		want, now, newest := map[int64]float32{}, rapid.SampledFrom([]int64{1000, 3e6}).Draw(t, "begin"), int64(-1e6)
		for range rapid.IntRange(1, 60).Draw(t, "steps") {
			now += rapid.SampledFrom([]int64{0, 0, 1, 1, 1, 7, -3, slots - 1, slots, 3 * slots}).Draw(t, "later")
			value := float64(rapid.IntRange(0, 1000).Draw(t, "value"))
			newest = max(newest, now)
			if now > newest-slots {
				want[now] = max(want[now], float32(value))
			}
			r.RecordPeak("a", timeOfStep(now).Add(time.Minute), value)
			if rapid.IntRange(0, 9).Draw(t, "restart") == 0 {
				if err := r.Save(path, timeOfStep(now)); err != nil {
					t.Fatal(err)
				}
				r = &Recorder{}
				if err := r.Load(path); err != nil {
					t.Fatal(err)
				}
			}
			got, known := r.Read("a", timeOfStep(now).Add(2*time.Minute))
			if !known || !got.Began.Equal(timeOfStep(now-slots+1)) || len(got.Values) != slots {
				t.Fatalf("Read() = found %v, start %s, %d values", known, got.Began, len(got.Values))
			}
			for i, have := range got.Values {
				step := now - slots + 1 + int64(i)
				number, isRecorded := want[step]
				if isRecorded = isRecorded && step > newest-slots; isRecorded != !math.IsNaN(float64(have)) || isRecorded && number != have {
					t.Fatalf("step %d of now %d: %v, want %v %v", step, now, have, number, isRecorded)
				}
			}
		}
	})
}

func TestLatestValueWinsAndOldSeriesExpires(t *testing.T) {
	var r Recorder
	if _, known := r.Read("a", timeOfStep(9)); known {
		t.Error("the series exists before any value was recorded")
	}
	r.RecordLatest("a", timeOfStep(9), 7)
	r.RecordLatest("a", timeOfStep(9), 3)
	if got, _ := r.Read("a", timeOfStep(9)); got.Values[slots-1] != 3 {
		t.Errorf("last value = %v", got.Values[slots-1])
	}
	if _, known := r.Read("a", timeOfStep(9+slots)); known {
		t.Error("a series that ended a day ago is still there")
	}
}

// TestLoadRejectsDamagedFile checks that Load fails on a damaged file and loads no part of it.
func TestLoadRejectsDamagedFile(t *testing.T) {
	path := filepath.Join(t.TempDir(), "history")
	var r Recorder
	if err := r.Load(path); err != nil {
		t.Errorf("without a file: %v", err)
	}
	r.RecordLatest("a", timeOfStep(9), 7)
	if err := r.Save(path, timeOfStep(9)); err != nil {
		t.Fatal(err)
	}
	content, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	for _, text := range [][]byte{content[:len(content)/2], nil, []byte("something else")} {
		if err := os.WriteFile(path, text, 0o600); err != nil {
			t.Fatal(err)
		}
		var reloaded Recorder
		if err := reloaded.Load(path); err == nil || !strings.Contains(err.Error(), path) || len(reloaded.rings) > 0 {
			t.Errorf("%d bytes: %v, %d series", len(text), err, len(reloaded.rings))
		}
	}
}

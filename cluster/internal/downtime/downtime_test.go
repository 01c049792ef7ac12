package downtime

import (
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"
)

func at(seconds int64) time.Time { return time.Unix(1_800_000_000+seconds, 0) }

func TestBetween(t *testing.T) {
	three, replaced, five := Voters{1, 3}, Voters{2, 3}, Voters{3, 5}
	absent := func(from, to int64, v Voters) Absence { return Absence{at(from), at(to), v} }
	for name, c := range map[string]struct {
		absences []Absence
		want     time.Duration // between 0 and 100
	}{
		"one of three":         {[]Absence{absent(10, 90, three)}, 0},
		"two of three":         {[]Absence{absent(10, 50, three), absent(30, 90, three)}, 20},
		"all count once":       {[]Absence{absent(10, 50, three), absent(10, 50, three), absent(10, 50, three)}, 40},
		"in turn":              {[]Absence{absent(10, 50, three), absent(50, 90, three)}, 0},
		"twice":                {[]Absence{absent(0, 100, three), absent(10, 20, three), absent(60, 90, three)}, 40},
		"beyond the period":    {[]Absence{absent(-50, 200, three), absent(-10, 150, three)}, 100},
		"before the period":    {[]Absence{absent(-50, -5, three), absent(-50, -5, three)}, 0},
		"two of five":          {[]Absence{absent(10, 90, five), absent(10, 90, five)}, 0},
		"a voter was replaced": {[]Absence{absent(10, 90, three), absent(30, 90, replaced)}, 0},
	} {
		if got := Between(c.absences, at(0), at(100)); got != c.want*time.Second {
			t.Errorf("%s: got %s, want %s", name, got, c.want*time.Second)
		}
	}
}

// The first process is absent from -100 to 0, saves at 0, and crashes.
func TestRecorderAcrossRestart(t *testing.T) {
	voters := Voters{1, 3}
	earlier := Absence{at(-98), at(-2), voters}
	for name, c := range map[string]struct {
		beforeCrash func(*testing.T, *Recorder)
		restart     int64
		isDamaged   bool
		want        []Absence
	}{
		"long outage":     {restart: 100, want: []Absence{earlier, {at(12), at(98), voters}}},
		"quick restart":   {restart: 3, want: []Absence{earlier}},
		"clock went back": {restart: -50},
		"damaged file": {restart: 100, isDamaged: true, beforeCrash: func(t *testing.T, r *Recorder) {
			mustSucceed(t, os.Truncate(r.Path, 60))
		}},
		"failed save": {restart: 100, beforeCrash: func(t *testing.T, r *Recorder) {
			if r.Save(at(1<<40)) == nil { // JSON has no such year.
				t.Error("the save has succeeded")
			}
		}},
		"no longer a voter": {restart: 100, want: []Absence{earlier}, beforeCrash: func(t *testing.T, r *Recorder) {
			r.RecordContact(at(1), Voters{})
			mustSucceed(t, r.Save(at(1)))
		}},
	} {
		t.Run(name, func(t *testing.T) {
			path := filepath.Join(t.TempDir(), "downtime.json")
			start := func() *Recorder { return &Recorder{Path: path, Lease: 2 * time.Second, Interval: 5 * time.Second} }
			r := start()
			r.RecordContact(at(-100), voters)
			r.RecordContact(at(0), voters)
			mustSucceed(t, r.Save(at(0)))
			if c.beforeCrash != nil {
				c.beforeCrash(t, r)
			}
			r = start()
			if _, err := r.Load(at(c.restart)); (err != nil) != c.isDamaged {
				t.Errorf("load: %v", err)
			}
			if !r.RecordContact(at(c.restart), voters) {
				t.Error("the first contact is not saved")
			}
			isSame := func(a, b Absence) bool { return a.From.Equal(b.From) && a.To.Equal(b.To) && a.Voters == b.Voters }
			if got := r.Absences(); !slices.EqualFunc(got, c.want, isSame) {
				t.Errorf("got %v, want %v", got, c.want)
			}
		})
	}
}

func mustSucceed(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

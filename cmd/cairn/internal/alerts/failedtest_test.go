package alerts

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cairn-storage/cairn"
)

func TestWebhookFailsUntilItsTestArrives(t *testing.T) {
	for name, test := range map[string]struct {
		updatedAt    int64     // of the alert when its test failed; the worker's is 1
		attempts     []float64 // seconds; the receiver works from second 100
		failingUntil float64
		isUnwritable bool
	}{
		"same alert":             {updatedAt: 1, attempts: []float64{0, 60, 120}, failingUntil: 118},
		"replaced alert":         {updatedAt: 0},
		"file cannot be written": {updatedAt: 1, attempts: []float64{0, 60, 120}, failingUntil: 118, isUnwritable: true},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var attempts []float64
				var failingUntil float64
				start, rejected := time.Now(), errors.New("404")
				service := newTestService()
				service.Dir = t.TempDir()
				tester := &Service{Dir: service.Dir} // The server restarts after the test has failed.
				if test.isUnwritable {
					tester, service.Dir = service, filepath.Join(service.Dir, "missing")
				}
				if err := tester.failedTestOf(&cairn.Alert{Name: "chat", UpdatedAt: test.updatedAt}).record(rejected); !errors.Is(err, rejected) {
					t.Fatal(err)
				}
				w := &worker{service: service, name: "chat", kind: cairn.AlertWebhook, send: func(context.Context, *Message) error {
					if attempts = append(attempts, time.Since(start).Seconds()); time.Since(start) < 100*time.Second {
						return rejected
					}
					return nil
				}}
				w.own.ledger, w.test = service.ledgerFile("chat"), service.failedTestOf(&cairn.Alert{Name: "chat", UpdatedAt: 1})
				for range 10 * time.Minute / pollInterval {
					if w.step(t.Context(), &Observation{HasQuorum: true, Health: func() Health { return Health{} }}) != nil {
						failingUntil = time.Since(start).Seconds()
					}
					time.Sleep(pollInterval)
				}
				if !slices.Equal(attempts, test.attempts) || failingUntil != test.failingUntil {
					t.Errorf("attempts at %v, and failing until %v; want %v and %v", attempts, failingUntil, test.attempts, test.failingUntil)
				}
			})
		})
	}
}

func TestFailedTestIsDeletedWithItsAlert(t *testing.T) {
	for name, test := range map[string]struct {
		testedVersion int64 // the removed alert's is 1
		wantFiles     int
	}{
		"removed alert":                   {1, 0},
		"successor has failed in between": {2, 1},
	} {
		t.Run(name, func(t *testing.T) {
			service, rejected := newTestService(), errors.New("404")
			service.Dir, service.Record = t.TempDir(), func(cairn.LoopID, error) {}
			if err := service.failedTestOf(&cairn.Alert{Name: "chat", UpdatedAt: test.testedVersion}).record(rejected); !errors.Is(err, rejected) {
				t.Fatal(err)
			}
			workers := map[cairn.LoopID]running{{Loop: cairn.LoopAlert, Instance: "chat"}: {updatedAt: 1, stop: func() {}}}
			service.followTargets(t.Context(), workers, nil)
			if files, err := os.ReadDir(service.Dir); err != nil || len(files) != test.wantFiles {
				t.Errorf("files %v, error %v; want %d files", files, err, test.wantFiles)
			}
		})
	}
}

package nbd

import (
	"context"
	"testing"
	"testing/synctest"

	"golang.org/x/sys/unix"
)

func TestFlushesShareOnlyALaterSync(t *testing.T) {
	for name, c := range map[string]struct {
		err  error
		want code
	}{
		"success": {nil, codeOK},
		"failure": {unix.ENOSPC, codeNoSpace},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				results := make(chan error)
				primary := &recordingPrimary{wait: func(context.Context) error { return <-results }}
				f := newMirroredFixture(t, primary)
				host := f.mustConnect(writer)
				const late = 3
				for range 1 + late {
					f.must(host.sendRequest(cmdFlush, 0, 0, 0, ""))
					synctest.Wait()
				}
				results <- nil
				f.must(host.expectSuccess())
				results <- c.err
				for range late {
					if got, _, err := host.readReply(0); err != nil || got != c.want {
						t.Fatalf("a late flush got the code %d, %v; want %d", got, err, c.want)
					}
				}
				if synctest.Wait(); primary.recorded() != "flush; flush" {
					t.Errorf("the calls are %q, want two flushes", primary.recorded())
				}
			})
		})
	}
}

package nbd

import (
	"errors"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
)

func TestFlushFailsUntilAllWritersAreDetached(t *testing.T) {
	f := newFixture(t, nil)
	failed, _ := f.e.lookupExport(f.spec.ID)
	_ = failed.device.Device.(*plainVolume).recordSync(unix.ENOSPC)
	f.spec.Rules = append(f.spec.Rules, userRule("second", "second-secret", cairn.AccessRW))
	for _, step := range []struct {
		name, secret string
		rules        []cairn.AccessRule
		want         error
	}{
		{"a second writer is attached", writer, f.spec.Rules, unix.ENOSPC},
		{"the first is detached", "second-secret", f.spec.Rules[1:], unix.ENOSPC},
		{"the second is replaced", writer, f.spec.Rules[:2], nil},
	} {
		f.spec.Rules = step.rules
		f.mustExport()
		if got := f.e.FlushFailures()[f.spec.ID.Replica]; !errors.Is(got, step.want) {
			t.Errorf("%s: the exporter reports %v, want %v", step.name, got, step.want)
		}
		if err := f.mustConnect(step.secret).flush(); (err == nil) != (step.want == nil) {
			t.Errorf("%s: flush: %v", step.name, err)
		}
	}
	if reopened, _ := f.e.lookupExport(f.spec.ID); reopened.verifier == failed.verifier {
		t.Error("the verifier hides the loss")
	}
}

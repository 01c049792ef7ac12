package ganesha_test

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/nfs/compound"
)

// TestNativeProbeFindsOnlyExportedDirs checks that compound.Probe succeeds only for directories
// exported to this machine.
func TestNativeProbeFindsOnlyExportedDirs(t *testing.T) {
	n := newNativeFixture(t)
	at := n.mustExport(n.spec)
	n.requireNoError(compound.Probe(n.ctx, at.URL))
	for name, location := range map[string]string{
		"missing share":  strings.Replace(at.URL, string(shareID), "0198c000-0000-7000-8000-0000000000b2", 1),
		"a file":         at.URL + "/hello",
		"closed port":    "nfs://127.0.0.1:1/srv",
		"missing server": "127.0.0.254:/srv",
	} {
		if err := compound.Probe(n.ctx, location); !errors.Is(err, cairn.ErrUnavailable) {
			t.Errorf("%s: %v, want cairn.ErrUnavailable", name, err)
		}
	}
	if err := compound.Probe(n.ctx, "somewhere:/srv"); !errors.Is(err, cairn.ErrInvalid) {
		t.Errorf("Probe(host name) = %v, want cairn.ErrInvalid", err)
	}
	others := n.spec
	others.Rules = []cairn.AccessRule{{ID: "r2", Kind: cairn.AccessIP, Who: "10.0.0.0/8", Level: cairn.AccessRO, State: cairn.RuleActive}}
	n.mustExport(others)
	if err := compound.Probe(n.ctx, at.URL); !errors.Is(err, cairn.ErrUnavailable) {
		t.Errorf("Probe(share exported only to other clients) = %v, want cairn.ErrUnavailable", err)
	}
	ended, cancel := context.WithTimeout(n.ctx, time.Nanosecond)
	defer cancel()
	if err := compound.Probe(ended, at.URL); !errors.Is(err, context.DeadlineExceeded) {
		t.Errorf("Probe(cancelled context) = %v", err)
	}
}

package ganesha_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"os"
	"os/signal"
	"path/filepath"
	"reflect"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/ganesha"
)

// writeFakeGanesha writes a script that replays a recorded log: the first section at startup, and
// the next one on each SIGHUP. Sections begin with #####.
func writeFakeGanesha(t *testing.T, log string) (program string) {
	t.Helper()
	// A shell cannot trap a signal that its parent ignores, as under nohup. Handling SIGHUP here
	// gives child processes the default disposition.
	signals := make(chan os.Signal, 1)
	signal.Notify(signals, syscall.SIGHUP)
	t.Cleanup(func() { signal.Stop(signals) })
	text, err := os.ReadFile(log)
	if err != nil {
		t.Fatal(err)
	}
	dir := t.TempDir()
	for i, part := range strings.Split(string(text), "##### ")[1:] {
		_, lines, _ := strings.Cut(part, "\n")
		if err := os.WriteFile(filepath.Join(dir, fmt.Sprint(i)), []byte(lines), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	program = filepath.Join(dir, "ganesha.nfsd")
	script := fmt.Sprintf("#!/bin/sh\ncd %s\nn=0\ntrap 'n=$((n+1)); cat $n' HUP\ncat 0\nwhile :; do sleep 60 & wait; done\n", dir)
	if err := os.WriteFile(program, []byte(script), 0o700); err != nil {
		t.Fatal(err)
	}
	return program
}

// TestReplayLogsOfEachVersion replays the logs of Ganesha 4.3 (Debian 12, where TestNative runs it)
// and 6.5 (Debian 13). Since 5.8, each line of the export list contains an address
// (src/support/exports.c, log_an_export). Since 6, a reload that rejects an export ends with a
// different line (src/MainNFSD/nfs_init.c, reread_config).
func TestReplayLogsOfEachVersion(t *testing.T) {
	logs, err := filepath.Glob("testdata/log/*")
	if err != nil || len(logs) < 2 {
		t.Fatalf("logs: %v, %v", logs, err)
	}
	for _, log := range logs {
		t.Run(filepath.Base(log), func(t *testing.T) {
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			defer cancel()
			config := ganesha.DefaultConfig()
			config.Binary, config.StateDir = writeFakeGanesha(t, log), t.TempDir()
			config.ServiceAddresses = []netip.Addr{netip.MustParseAddr("127.0.0.1")}
			config.Guard, config.Logger = allowAllGuard{}, slog.New(slog.NewTextHandler(t.Output(), nil))
			e, err := ganesha.New(config)
			if err != nil {
				t.Fatal(err)
			}
			defer func() {
				if err := e.Close(); err != nil {
					t.Error(err)
				}
			}()
			spec := drivers.ExportSpec{ID: drivers.ExportID{Replica: replicaID}, Share: shareID, Root: t.TempDir(), Epoch: 4}
			var served drivers.ExportSpec
			for _, step := range []struct {
				rules string
				want  error
			}{
				{"rw 127.0.0.1", nil}, {"rw 10.0.0.0/8", nil},
				{"rw 10.0.0.0/8, rw 10.1.0.1", cairn.ErrNotSupported}, {"rw 10.0.0.0/8, rw 10.1.0.2", cairn.ErrNotSupported},
			} {
				spec.Rules = parseRules(step.rules)
				if _, err := e.Export(ctx, spec); !errors.Is(err, step.want) {
					t.Fatalf("Export to %s: %v; want %v", step.rules, err, step.want)
				}
				if step.want == nil {
					served = spec
				}
				if list, err := e.Exports(ctx); err != nil || !reflect.DeepEqual(list, []drivers.ExportSpec{served}) {
					t.Errorf("Exports after %s: %+v, %v; want %+v", step.rules, list, err, served)
				}
			}
		})
	}
}

package ganesha

import (
	"context"
	"log/slog"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cairn-storage/cairn/drivers/tool"
)

// TestErrorLinesKeepRootCause checks that the retained log lines include the cause when Ganesha
// rejects an export, here a btrfs subvolume.
func TestErrorLinesKeepRootCause(t *testing.T) {
	const begin = "28/11/2026 19:10:19 : epoch 6b0b271b : vm : nfs-ganesha-4184[sigmgr] "
	const conf = "config_errs_to_log :CONFIG :CRIT :Config File (/d/ganesha.conf:20): "
	s := &server{logger: slog.New(slog.DiscardHandler), wanted: map[uint16]bool{1: true}}
	for _, text := range []string{
		"vfs_create_export :FSAL :CRIT :resolve_posix_filesystem(/p/r/data/files) returned No such file or directory (2)",
		"mdcache_fsal_create_export :FSAL :MAJ :Failed to call create_export on underlying FSAL VFS",
		"fsal_cfg_commit :CONFIG :CRIT :Could not create export for (/srv/cairn/s) to (/p/r/data/files)",
		conf + "1 validation errors in block FSAL", conf + "Errors processing block (FSAL)", conf + "1 validation errors in block EXPORT",
	} {
		s.handleLogLine(begin + text)
	}
	want := []string{
		"resolve_posix_filesystem(/p/r/data/files) returned No such file or directory (2)", "Failed to call create_export on underlying FSAL VFS",
		"Could not create export for (/srv/cairn/s) to (/p/r/data/files)",
	}
	if !slices.Equal(s.errorLines, want) || !s.lastReload.errorsLogged {
		t.Errorf("errorLines = %q, errorsLogged = %t; want %q", s.errorLines, s.lastReload.errorsLogged, want)
	}
	s.errorLines = nil
	s.handleLogLine(begin + conf + "Unexpected token")
	if len(s.errorLines) != 1 {
		t.Errorf("errorLines = %q after only a summary line", s.errorLines)
	}
}

// TestExportStaysInUseOnceGaneshaListsIt checks when an export counts as in use. If Ganesha never
// lists it in the log, it is rejected and unused. Errors about another export can end a reload
// early, so Ganesha may list it late. It then stays in use until Ganesha logs that it is freed.
func TestExportStaysInUseOnceGaneshaListsIt(t *testing.T) {
	const begin = "28/11/2026 19:10:19 : epoch 6b0b271b : vm : nfs-ganesha-4184[sigmgr] "
	s := &server{
		logger: slog.New(slog.DiscardHandler), wanted: map[uint16]bool{1: true, 2: true},
		inUse: map[uint16]bool{1: true, 2: true}, everListed: map[uint16]bool{},
	}
	reread := func() {
		s.handleLogLine(begin + "reread_exports :CONFIG :EVENT :Reread exports complete")
		s.forgetRejectedExports()
	}
	reread()
	s.handleLogLine(begin + "log_an_export :EXPORT :INFO :Export     2 pseudo (/srv/cairn/s) with path (/p/r) and tag ((null)) perms")
	if !s.inUse[1] || !s.inUse[2] {
		t.Errorf("inUse = %v while both exports are wanted", s.inUse)
	}
	s.wanted = map[uint16]bool{}
	reread()
	if s.inUse[1] || !s.inUse[2] {
		t.Errorf("inUse = %v after both exports were removed; want only the listed export", s.inUse)
	}
	s.handleLogLine(begin + "free_export_resources :EXPORT :INFO :Free resources for export 0x1 id 2 path /p/r")
	if s.inUse[2] {
		t.Error("export is still in use after Ganesha freed it")
	}
}

// TestWaitReadyNeedsProcessHandle covers a Ganesha that logs readiness before its process handle is
// set. A reload at that point could not signal it.
func TestWaitReadyNeedsProcessHandle(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := &server{started: true, logger: slog.New(slog.DiscardHandler)}
		s.handleLogLine("21/12/2026 15:34:15 : epoch 1 : n1 : nfs-ganesha-1[main] nfs_start :NFS STARTUP :EVENT :             NFS SERVER INITIALIZED")
		up := false
		go func() {
			if err := s.waitReady(t.Context()); err != nil {
				t.Error(err)
			}
			up = true
		}()
		synctest.Wait()
		if !s.isReady() || up {
			t.Errorf("isReady() = %t; waitReady succeeded without a process handle: %t", s.isReady(), up)
		}
		s.updateState(func() { s.process = new(tool.Process) })
		synctest.Wait()
		if !up {
			t.Error("waitReady failed although the process handle is set")
		}
	})
}

func TestMissingReplyIsReported(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		replies := make(chan error)
		e := &Exporter{server: &server{ready: true, silence: time.Minute, ping: func(context.Context) error { return <-replies }}}
		go e.server.monitorHealth(t.Context(), nil)
		for _, reply := range []error{nil, context.DeadlineExceeded, nil} {
			replies <- reply
			synctest.Wait()
			if err := e.ReplyError(); (err == nil) != (reply == nil) {
				t.Errorf("after the reply %v: got %v", reply, err)
			}
		}
	})
}

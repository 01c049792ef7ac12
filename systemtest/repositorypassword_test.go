package systemtest

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"testing"
	"time"
)

// TestPasswordChangeSurvivesCrashes kills the server between the steps of one change.
func TestPasswordChangeSurvivesCrashes(t *testing.T) {
	t.Parallel()
	withStorageServer(t, "restic", func(t *testing.T, n *networkCluster) {
		n.mustSucceed(syscall.Mount("tmpfs", "/mnt", "tmpfs", 0, ""))
		n.mustSucceed(os.CopyFS("/mnt/nas", os.DirFS("../backup/testdata/repository")))
		n.mustSucceed(errors.Join(os.WriteFile("/mnt/old", []byte("secret\n"), 0o600), os.WriteFile("/mnt/new", []byte("a new one\r\n"), 0o600)))
		server, err := n.Prepare()
		n.mustSucceed(err)
		restic, err := exec.LookPath("restic")
		n.mustSucceed(errors.Join(err, os.MkdirAll(server.ToolDir(), 0o700)))
		n.mustSucceed(os.WriteFile(filepath.Join(server.ToolDir(), "restic"), fmt.Appendf(nil, `#!/bin/sh
case "$*" in *" key add "*) step=add;; *" key remove "*) step=remove;; *) exec %s "$@";; esac
stop() { if test -e /mnt/$1-$step; then rm /mnt/$1-$step; exec sleep 600; fi; }
stop before; %[1]s "$@" || exit; stop after
`, restic), 0o700))
		n.mustSucceed(n.Start(t.Context(), 1))
		n.createShare("docs", "100MiB")
		n.runCairnLines("repository add nas /mnt/nas --password-file /mnt/old\nbackup create docs --to nas")
		const change = "repository change-password nas --password-file /mnt/new"
		n.expectOutput("repository change-password other --password-file /mnt/new", exitNotFound, "restic key passwd")
		n.mustSucceed(os.WriteFile("/mnt/marked", []byte("\ufeffa new one"), 0o600))
		n.expectOutput("repository change-password nas --password-file /mnt/marked", exitUsage, "byte order mark")

		for _, step := range []string{"/mnt/after-add", "/mnt/before-remove", "/mnt/after-remove"} {
			n.mustSucceed(os.WriteFile(step, nil, 0o600))
			ctx, cancel := context.WithCancel(t.Context())
			ended := make(chan error)
			go func() {
				_, err := n.Run(ctx, "repository", "change-password", "nas", "--password-file", "/mnt/new")
				ended <- err
			}()
			n.waitUntil(time.Minute, "the step "+step, func(context.Context) (bool, error) {
				_, err := os.Stat(step)
				return errors.Is(err, os.ErrNotExist), nil
			})
			n.mustSucceed(server.Kill())
			if cancel(); <-ended == nil {
				t.Errorf("the change has succeeded before the step %s", step)
			}
			n.mustSucceed(server.Start())
			n.mustSucceed(n.AwaitUp(t.Context(), server))
			n.awaitOutput("backup list nas", "docs@")
		}
		n.expectOutput(change, 0, "password of repository/nas changed")
		for password, isValid := range map[string]bool{"secret": false, "a new one": true} {
			if _, err := runProgram(t.Context(), "env", "RESTIC_PASSWORD="+password, restic, "--no-cache", "--no-lock", "-r", "/mnt/nas", "snapshots"); (err == nil) != isValid {
				t.Errorf("with the password %q: %v", password, err)
			}
		}
	})
}

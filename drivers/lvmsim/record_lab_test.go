//go:build lab

package lvmsim_test

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/cairn-storage/cairn/deploy/lab/labdisk"
	"github.com/cairn-storage/cairn/drivers/lvmsim"
	"github.com/cairn-storage/cairn/drivers/tool"
	"github.com/cairn-storage/cairn/drivers/tool/transcript"
)

// TestLabRecordLVM reruns the commands of the transcripts in testdata with the real tools, and
// rewrites the transcripts. To record a new command, add a line starting with $ to a transcript.
func TestLabRecordLVM(t *testing.T) {
	for _, disk := range disks {
		runUnrecorded(t, "losetup", disk, labdisk.New(t, 300<<20))
		t.Cleanup(func() { runUnrecorded(t, "losetup", "-d", disk) })
	}
	for name, tr := range loadTranscripts(t) {
		t.Run(name, func(t *testing.T) {
			createRealGroup(t)
			r := &transcript.Recorder{Tools: tool.NewMachine(), Names: &transcript.Names{Cells: lvmsim.Cells}, Header: []string{toolVersions(t)}}
			defer saveTranscript(t, r, name)
			for _, x := range tr.Exchanges {
				for _, comment := range x.Comments {
					r.Comment(comment)
				}
				ctx, cancel := context.WithTimeout(t.Context(), commandTimeout)
				_, err := r.Run(ctx, tool.Cmd{Name: x.Argv[0], Args: x.Argv[1:]})
				cancel()
				if err != nil && !errors.As(err, new(*tool.ExitError)) {
					t.Error(err)
				}
			}
		})
	}
}

// commandTimeout limits a command under emulation.
const commandTimeout = time.Minute

// createRealGroup creates the volume group that newMachine simulates.
func createRealGroup(t *testing.T) {
	on := strings.Join(disks, ",")
	// Disable autoactivation, or udev would activate volumes at an unpredictable time.
	runUnrecorded(t, "vgcreate", append([]string{"--devices", on, "--setautoactivation", "n", "vg"}, disks...)...)
	t.Cleanup(func() {
		runUnrecorded(t, "vgremove", "--devices", on, "-f", "vg")
		// Remove the stale metadata of a disk that was missing.
		runUnrecorded(t, "wipefs", append([]string{"-q", "-a"}, disks...)...)
	})
	runUnrecorded(t, "lvcreate", "--devices", on, "-y", "--type", "thin-pool", "-L", "48M", "--poolmetadatasize", "4M", "-n", "pool", "vg")
	runUnrecorded(t, "lvchange", "--devices", on, "--errorwhenfull", "y", "vg/pool")
}

// runUnrecorded runs a command that is not part of the transcript.
func runUnrecorded(t *testing.T, name string, args ...string) string {
	t.Helper()
	ctx, cancel := context.WithTimeout(context.WithoutCancel(t.Context()), commandTimeout)
	defer cancel()
	got, err := tool.NewMachine().Run(ctx, tool.Cmd{Name: name, Args: args})
	if err != nil {
		t.Error(err)
	}
	return string(got.Stdout)
}

func toolVersions(t *testing.T) string {
	return strings.Join(strings.Fields(runUnrecorded(t, "dpkg-query", "-W", "lvm2", "thin-provisioning-tools")), " ")
}

func saveTranscript(t *testing.T, r *transcript.Recorder, file string) {
	tr, err := r.Transcript()
	if err != nil {
		t.Error(err)
	}
	if err := os.WriteFile(filepath.Join(os.Getenv("CAIRN_LAB_OUT"), file+".txt"), []byte(tr.String()), 0o644); err != nil {
		t.Error(err)
	}
}

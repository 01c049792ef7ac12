//go:build lab

package kubernetes_test

import (
	"context"
	"embed"
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"
)

// The scripts are embedded because the lab copies only testdata to its guest.
//
//go:embed cgroups.sh namespaces.sh
var machineScripts embed.FS

// TestLabCgroupV2 boots a machine of the test cluster from the control groups that callers have.
func TestLabCgroupV2(t *testing.T) {
	const (
		prelude = `cd /sys/fs/cgroup
			mount -o remount,nsdelegate /sys/fs/cgroup # as systemd does
			echo -cpu -cpuset +memory +pids >cgroup.subtree_control
			mkdir -p slice/scope
			`
		enableAll = "echo +cpu +cpuset >cgroup.subtree_control; "
		join      = "echo 0 >slice/scope/cgroup.procs; "
		reboot    = `"$OLDPWD/testdata/reboot"`
		container = `echo 0 >slice/cgroup.procs
			exec unshare --cgroup --mount sh -ec 'umount -l /sys/fs/cgroup; mount -t cgroup2 none /sys/fs/cgroup; cd /sys/fs/cgroup; eval "$1"; "$0"' ` + reboot
	)
	for _, test := range []struct{ name, script, wantParent, wantError string }{
		{name: "root group", script: reboot, wantParent: "/sys/fs/cgroup"},
		{name: "slice lacks controllers", script: join + reboot, wantParent: "/sys/fs/cgroup"},
		{name: "slice has controllers", script: enableAll + join + reboot, wantParent: "/sys/fs/cgroup/slice"},
		{name: "container with processes in its root", script: enableAll + container, wantError: "move its processes to a child group"},
		{name: "container with an empty root", script: enableAll + container + " 'echo 0 >scope/cgroup.procs'", wantParent: "/sys/fs/cgroup"},
	} {
		t.Run(test.name, func(t *testing.T) {
			dir := t.TempDir()
			if err := os.CopyFS(dir, machineScripts); err != nil {
				t.Fatal(err)
			}
			t.Setenv("KUBE_DIR", dir)
			out, err := runShell(t.Context(), prelude+test.script)
			if test.wantError != "" {
				if err == nil || !strings.Contains(out, test.wantError) {
					t.Errorf("got %v: %s, want an error with %q", err, out, test.wantError)
				}
			} else if err != nil || !strings.HasPrefix(out, test.wantParent+"\n") || strings.Count(out, "0::/init\n0::/pod\ncpuset cpu memory pids\n") != 2 {
				t.Errorf("got %v: %s, want two boots below %s", err, out, test.wantParent)
			}
			if out, err := runShell(t.Context(), "cd /sys/fs/cgroup; rmdir slice/scope slice; find . -mindepth 1 -type d"); err != nil || out != "" {
				t.Errorf("control groups remain: %v: %s", err, out)
			}
		})
	}
}

func runShell(ctx context.Context, script string) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, 3*time.Minute)
	defer cancel()
	cmd := exec.CommandContext(ctx, "sh", "-ec", script)
	cmd.WaitDelay = time.Second
	out, err := cmd.CombinedOutput()
	return string(out), err
}

package samba

import (
	"os/exec"
	"slices"
	"syscall"
	"testing"
)

// TestListGroupProcesses checks that only the group's processes are listed. Group 0, which kernel
// threads have, must match nothing.
func TestListGroupProcesses(t *testing.T) {
	child := exec.CommandContext(t.Context(), "sleep", "60")
	child.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	if err := child.Start(); err != nil {
		t.Fatal(err)
	}
	group := child.Process.Pid
	for _, c := range []struct {
		group int
		name  string
		want  []int
	}{{group, "", []int{group}}, {group, "sl", []int{group}}, {group, "smbd", nil}, {0, "", nil}} {
		if got, err := listGroupProcesses(c.group, c.name); err != nil || !slices.Equal(got, c.want) {
			t.Errorf("members of %d named %q: %v, %v; want %v", c.group, c.name, got, err, c.want)
		}
	}
	if err := killSambaProcesses(t.Context(), t.TempDir(), group); err != nil {
		t.Fatal(err)
	}
	if err := child.Wait(); err == nil {
		t.Error("the process has not been killed")
	}
	if got, err := listGroupProcesses(group, ""); err != nil || got != nil {
		t.Errorf("listGroupProcesses(exited group) = %v, %v", got, err)
	}
}

package systemtest

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
	cairnv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// officeManifest is what cairn export writes for the project, without its first and last lines.
const officeManifest = `project: team
file_server:
  name: files
  address: 10.77.0.240/24
user_groups:
  - name: staff
    users:
      - ann
shares:
  - name: docs
    size: 300MiB
    type: local-share
    protocol: smb
    replicas: 1
    metadata:
      "smb:recycle_days": "7"
    durability: flush
    warn_at: 95
    rules:
      - {kind: group, who: staff, level: rw}
  - name: old
    size: 300MiB
    type: local-share
    protocol: smb
    file_server: false
    replicas: 1
volumes: []
groups: []
`

// TestFileServerFromManifest applies an office, copies its share, and breaks its recycle bin.
func TestFileServerFromManifest(t *testing.T) {
	t.Parallel()
	withFileServer(t, func(o *fileServer) {
		o.run(nil, "user", "create", "ann", "--role", "member", "--out", filepath.Join(o.t.TempDir(), "ann.toml"))
		file := o.writeManifest(officeManifest)
		o.mustRunForOutput("apply", "-f", file)
		for _, project := range []string{"team", "*"} {
			if got := o.mustRunForOutput("export", "--project", project); !strings.Contains(got, officeManifest) {
				o.t.Errorf("the export of %s is\n%s", project, got)
			}
		}
		o.mustRunForOutput("diff", "-f", file, "--prune")

		o.mustRun(nil, "repository", "add", "nas", o.copyRepository(), "--password-file", "/mnt/password")
		o.run(nil, "backup", "create", "docs", "--to", "nas")
		o.run(nil, "snapshot", "create", "docs", "monday")
		o.run(nil, "share", "set", "docs", "owner=ann")
		o.run(nil, "share", "create", "clone", "--from-snapshot", "docs/monday")
		o.run(nil, "backup", "restore", "nas", "docs", "--as", "restored")
		var share cairnv1.Share
		for _, name := range []string{"clone", "restored"} {
			if o.run(&share, "share", "show", name); fmt.Sprint(share.GetMetadata()) != "map[smb:recycle_days:7]" || share.GetDurability() != string(cairn.DurableAlways) {
				o.t.Errorf("%s has the metadata %v and the durability %s", name, share.GetMetadata(), share.GetDurability())
			}
		}

		// The share is too full, and the server cannot purge an immutable file.
		root := (&volumeShareCluster{ctx: o.t.Context(), networkCluster: &networkCluster{cluster: o.cluster}}).findFile(
			fmt.Sprintf("/proc/%d/root/run/cairn/volumes/*/%s-*/data", o.Server(o.getServer().GetNode()).Pid(), share.GetId()))
		stuck := root + "/#deleted/stuck"
		o.run(nil, "access", "allow", "restored", "group", "staff", "rw")
		o.mustSucceed(os.WriteFile(stuck, []byte("text"), 0o600))
		o.mustSucceed(execCommand("chattr", "+i", stuck))
		o.mustSucceed(execCommand("fallocate", "-l", "215MiB", root+"/filler"))
		o.awaitCondition("recycle fails", true) // The usage can be a minute old.
		o.awaitStatusOutput("team", "recycle fails", "stuck", "#deleted")
		o.mustSucceed(execCommand("chattr", "-i", stuck))
		o.awaitCondition("recycle fails", false)
	})
}

func (o *fileServer) copyRepository() string {
	o.mustSucceed(os.CopyFS("/mnt/nas", os.DirFS("../backup/testdata/repository"))) // Its key is cheap to derive.
	return "/mnt/nas"
}

func (o *fileServer) awaitCondition(text string, isWanted bool) {
	o.t.Helper()
	o.waitUntil(3*time.Minute, fmt.Sprint(text, ": ", isWanted), func(context.Context) (bool, error) {
		out := o.runCLI("status", "--project", o.project).stdout
		return out != "" && strings.Contains(out, text) == isWanted, nil
	})
}

// TestFileServerRestartsDiscovery kills the daemons, and keeps one from starting again for a while.
func TestFileServerRestartsDiscovery(t *testing.T) {
	t.Parallel()
	for _, program := range []string{"wsdd2", "avahi-daemon"} {
		if _, err := exec.LookPath(program); err != nil {
			t.Skipf("needs %s: apt-get install wsdd2 avahi-daemon wsdd llmnrd mdns-scan", program)
		}
	}
	withFileServer(t, func(o *fileServer) {
		o.createServer()
		process := o.findProcess()
		config := process + "/root/etc/avahi/avahi-daemon.conf"
		valid, err := os.ReadFile(config)
		o.mustSucceed(err)
		killed := map[string]int{"wsdd2": o.awaitDaemon(process, "wsdd2", 0), "avahi-daemon": o.awaitDaemon(process, "avahi-daemon", 0)}
		o.mustSucceed(os.WriteFile(config, []byte("damaged\n"), 0o644))
		for _, pid := range killed {
			o.mustSucceed(syscall.Kill(pid, syscall.SIGKILL))
		}
		o.awaitStatusOutput("team", "discovery fails", "avahi-daemon does not run", "keeps restarting it")
		o.mustSucceed(os.WriteFile(config, valid, 0o644))
		o.awaitCondition("discovery fails", false)
		for name, pid := range killed {
			o.awaitDaemon(process, name, pid)
		}
	})
}

// awaitDaemon returns the ID of the process's child with the name, once that differs from old.
func (o *fileServer) awaitDaemon(process, name string, old int) (pid int) {
	o.t.Helper()
	o.waitUntil(time.Minute, name, func(context.Context) (bool, error) {
		lists, err := filepath.Glob(process + "/task/*/children")
		for _, list := range lists {
			children, _ := os.ReadFile(list) // The thread or the child may have exited.
			for child := range strings.FieldsSeq(string(children)) {
				if command, _ := os.ReadFile("/proc/" + child + "/comm"); string(command) == name+"\n" {
					pid, err = strconv.Atoi(child)
				}
			}
		}
		return pid != 0 && pid != old, err
	})
	return pid
}

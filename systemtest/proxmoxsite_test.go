package systemtest

import (
	"bufio"
	"bytes"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"reflect"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"syscall"
)

// proxmoxSource is the environment variable that makes TestProxmox run Proxmox's own code, and
// record its calls. It names a directory with 8/pve-storage, 8/pve-common, and the same for 9.
const proxmoxSource = "CAIRN_PROXMOX_SOURCE"

// pluginCall is a line of testdata/proxmox/record.pl. In a recording, a line with only Command
// precedes the calls of each command.
type pluginCall struct {
	Command   string         `json:"command,omitempty"`
	Method    string         `json:"method,omitempty"`
	Arguments []any          `json:"arguments,omitempty"`
	IsList    bool           `json:"list,omitempty"`
	Storages  map[string]any `json:"storages,omitempty"`
	Prefix    string         `json:"prefix,omitempty"`
	Results   []any          `json:"results,omitempty"`
	Error     string         `json:"error,omitempty"`
	Seconds   float64        `json:"seconds,omitempty"`
}

// proxmoxSite is a Proxmox cluster, whose hosts are namespaces of this machine.
type proxmoxSite struct {
	*cluster
	apiVersion int
	source     string            // Proxmox's code, or "" to replay
	dir        string            // working directory of all commands
	recording  []pluginCall      // in a replay, the part that is still to come
	variables  map[string]string // values that differ between runs, by their names in the recording
	paths      map[string]string // by disk and snapshot; they are the same on all hosts, and at all times
}

func (c *cluster) newProxmoxSite(release string, apiVersion int) *proxmoxSite {
	s := &proxmoxSite{cluster: c, apiVersion: apiVersion, dir: c.t.TempDir(), variables: map[string]string{}, paths: map[string]string{}}
	program, err := exec.LookPath(binary)
	c.mustSucceed(err)
	c.mustSucceed(exec.Command("sh", "-ec", `
		for dir in /etc /usr/share /usr/local/bin; do
			mkdir -p "$1/upper$dir" && mount -t tmpfs tmpfs "$1/upper$dir" && mkdir "$1/upper$dir/data" "$1/upper$dir/work"
			mount -t overlay overlay -o "lowerdir=$dir,upperdir=$1/upper$dir/data,workdir=$1/upper$dir/work" "$dir"
		done
		mkdir -p /etc/pve /dev/disk
		mount -t tmpfs tmpfs /etc/pve && mkdir /etc/pve/priv
		install -D -t /usr/share/perl5/PVE/Storage/Custom ../deploy/proxmox/CairnPlugin.pm
		cp testdata/proxmox/*.pl "$1"
		ln -sf "$2" /usr/local/bin/cairn`, "sh", s.dir, program).Run())
	c.t.Cleanup(func() {
		for _, dir := range []string{"/etc", "/usr/share", "/usr/local/bin"} {
			c.mustSucceed(syscall.Unmount(s.dir+"/upper"+dir, syscall.MNT_DETACH))
		}
	})
	path := "testdata/proxmox/calls-" + release + ".jsonl"
	if source := os.Getenv(proxmoxSource); source != "" {
		s.source = filepath.Join(source, release)
		c.t.Cleanup(func() {
			if !c.t.Failed() {
				c.mustSucceed(os.WriteFile(path, []byte(s.encode(s.recording)), 0o644))
			}
		})
		return s
	}
	text, err := os.ReadFile(path)
	c.mustSucceed(err)
	s.recording = s.decode(string(text))
	return s
}

func (s *proxmoxSite) encode(calls []pluginCall) string {
	var text strings.Builder
	for _, call := range calls {
		s.mustSucceed(json.NewEncoder(&text).Encode(call))
	}
	return text.String()
}

func (s *proxmoxSite) decode(text string) (calls []pluginCall) {
	for line := range strings.Lines(text) {
		var call pluginCall
		s.mustSucceed(json.Unmarshal([]byte(line), &call))
		calls = append(calls, call)
	}
	return calls
}

// expand replaces the variables in a text with their values.
func (s *proxmoxSite) expand(text string) string {
	for name, value := range s.variables {
		text = strings.ReplaceAll(text, name, value)
	}
	return text
}

var volatileField = regexp.MustCompile(`"ctime":\d+|"digest":"\w+"`)

// normalize removes from calls what differs between runs.
func (s *proxmoxSite) normalize(calls []pluginCall) []pluginCall {
	text := s.encode(calls)
	for name, value := range s.variables {
		text = strings.ReplaceAll(text, value, name)
	}
	calls = s.decode(volatileField.ReplaceAllStringFunc(text, func(field string) string { return field[:strings.Index(field, ":")] + ":0" }))
	for i, call := range calls {
		if calls[i].Seconds = 0; call.Error != "" {
			calls[i].Error = "yes"
		} else if call.Method == "status" {
			calls[i].Results = nil
		}
	}
	return calls
}

// defineKeyring keeps the contents of a file out of the recording.
func (s *proxmoxSite) defineKeyring(file string) {
	text, err := os.ReadFile(filepath.Join(s.dir, file))
	s.mustSucceed(err)
	quoted, err := json.Marshal(string(text))
	s.mustSucceed(err)
	s.variables["${"+file+"}"] = string(quoted[1 : len(quoted)-1])
}

// proxmoxHost has its own name, processes, /run and /dev/disk.
type proxmoxHost struct {
	*proxmoxSite
	init *exec.Cmd
}

func (s *proxmoxSite) bootHost(name string) *proxmoxHost {
	h := &proxmoxHost{s, exec.Command("sh", "-ec", `
		mount -t proc proc /proc; for dir in /run /var/log /dev/disk; do mount -t tmpfs tmpfs $dir; done
		hostname "$0"; echo; exec sleep infinity`, name)}
	h.init.Dir, h.init.Stderr = s.dir, os.Stderr
	h.init.SysProcAttr = &syscall.SysProcAttr{Cloneflags: syscall.CLONE_NEWNS | syscall.CLONE_NEWUTS | syscall.CLONE_NEWPID, Pdeathsig: syscall.SIGKILL}
	s.startAndAwaitLine(h.init)
	s.t.Cleanup(h.cutPower)
	return h
}

func (s *proxmoxSite) startAndAwaitLine(cmd *exec.Cmd) {
	out, err := cmd.StdoutPipe()
	s.mustSucceed(err)
	s.mustSucceed(cmd.Start())
	_, err = bufio.NewReader(out).ReadString('\n')
	s.mustSucceed(err)
}

// cutPower ends all processes of the host, and removes the devices that would outlive them.
func (h *proxmoxHost) cutPower() {
	if h.init.ProcessState != nil {
		return
	}
	links, err := filepath.Glob(fmt.Sprintf("/proc/%d/root/dev/disk/by-id/*", h.init.Process.Pid))
	h.mustSucceed(err)
	var devices []string
	for _, link := range links {
		if target, err := os.Readlink(link); err == nil && strings.Contains(target, "loop") { // A relay may just have removed it.
			devices = append(devices, "/dev/"+filepath.Base(target))
		}
	}
	h.mustSucceed(h.init.Process.Kill())
	_ = h.init.Wait() // It reports the signal.
	for _, device := range devices {
		if err := execCommand("losetup", "--detach", device); err != nil {
			h.t.Log(err)
		}
	}
}

func (h *proxmoxHost) command(args ...string) *exec.Cmd {
	return exec.CommandContext(h.t.Context(), "nsenter", append([]string{"-t", strconv.Itoa(h.init.Process.Pid), "-m", "-u", "-p", "-w"}, args...)...)
}

// shell runs a script on the host, and returns its output.
func (h *proxmoxHost) shell(format string, args ...any) string {
	h.t.Helper()
	script := h.expand(fmt.Sprintf(format, args...))
	out, err := h.command("timeout", "120", "bash", "-ec", script).CombinedOutput()
	if err != nil {
		h.t.Fatalf("%s: %v\n%s", script, err, out)
	}
	return strings.TrimSpace(string(out))
}

// ownGuest moves the configuration of a guest to this host, or creates it.
func (h *proxmoxHost) ownGuest(id int) {
	h.shell("cd /etc/pve; rm -f nodes/*/qemu-server/%d.conf; install -D /dev/null nodes/$(hostname)/qemu-server/%[1]d.conf", id)
}

// startGuest keeps a disk open as QEMU does, until stop is called.
func (h *proxmoxHost) startGuest(path string) (stop func()) {
	return h.startUntilStopped(h.command("sh", "-c", `exec 3<>"$0"; echo; exec cat`, path))
}

// startUntilStopped starts a command that prints a line when it is ready, and ends with its input.
func (h *proxmoxHost) startUntilStopped(cmd *exec.Cmd) (stop func()) {
	input, err := cmd.StdinPipe()
	h.mustSucceed(err)
	h.startAndAwaitLine(cmd)
	return func() {
		h.mustSucceed(input.Close())
		h.mustSucceed(cmd.Wait())
	}
}

// outcome is what the plugin has done for one command of Proxmox.
type outcome struct {
	calls  []pluginCall
	stderr string
}

// run executes a command of record.pl, or replays its calls and compares their results.
func (h *proxmoxHost) run(line string, shouldSucceed bool) outcome {
	h.t.Helper()
	args := strings.Fields(h.expand(line))
	for i := range args {
		args[i] = strings.Trim(args[i], "'")
	}
	var o outcome
	var expected []pluginCall
	if h.source == "" {
		expected = h.nextCalls(line)
	}
	for range 3 { // A busy machine can miss the deadline of the status.
		if h.source != "" {
			o = h.collectCalls(line, h.command(append([]string{"perl", "-T", "record.pl", h.source}, args...)...))
		} else {
			o = h.replay(line, expected)
		}
		if !shouldSucceed || o.err() == "" || o.calls[len(o.calls)-1].Method != "status" {
			break
		}
	}
	for _, call := range o.calls {
		if call.Prefix != "" && !strings.Contains(line, "--cairn-prefix") {
			h.variables[fmt.Sprintf("${%s}", call.Arguments[0])] = call.Prefix
		}
	}
	if got := h.normalize(o.calls); h.source != "" {
		h.recording = slices.Concat(h.recording, []pluginCall{{Command: line}}, got)
	} else if !reflect.DeepEqual(got, expected) {
		h.t.Fatalf("%s: got\n%swant\n%s", line, h.encode(got), h.encode(expected))
	}
	return o
}

func (h *proxmoxHost) replay(line string, calls []pluginCall) outcome {
	h.t.Helper()
	cmd := h.command("perl", "-T", "replay.pl", strconv.Itoa(h.apiVersion), "stream")
	cmd.Stdin = strings.NewReader(h.expand(h.encode(calls)))
	return h.collectCalls(line, cmd)
}

var perlWarning = regexp.MustCompile(`(?i)storage API|insecure|CairnPlugin.pm line`)

// collectCalls runs one of the two scripts.
func (h *proxmoxHost) collectCalls(line string, cmd *exec.Cmd) outcome {
	h.t.Helper()
	log, err := os.CreateTemp(h.dir, "calls")
	h.mustSucceed(err)
	defer log.Close()
	var stderr bytes.Buffer
	cmd.ExtraFiles, cmd.Stderr = []*os.File{log}, &stderr
	runErr := cmd.Run()
	text, err := os.ReadFile(log.Name())
	h.mustSucceed(err)
	o := outcome{h.decode(string(text)), stderr.String()}
	h.t.Logf("%s (%.2f s) %s%s", line, o.seconds(), &stderr, o.err())
	if runErr != nil && o.err() == "" || len(o.calls) == 0 || perlWarning.MatchString(stderr.String()+o.err()) {
		h.t.Fatalf("%s: %v", line, runErr)
	}
	return o
}

func (s *proxmoxSite) nextCalls(line string) []pluginCall {
	s.t.Helper()
	if len(s.recording) == 0 || s.recording[0].Command != line {
		s.t.Fatalf("%s: is not the next command of the recording; record it again with %s", line, proxmoxSource)
	}
	end := 1
	for end < len(s.recording) && s.recording[end].Command == "" {
		end++
	}
	calls := s.recording[1:end]
	s.recording = s.recording[end:]
	return calls
}

func (o outcome) err() (text string) {
	for _, call := range o.calls {
		text += call.Error
	}
	return text
}

func (o outcome) seconds() (total float64) {
	for _, call := range o.calls {
		total += call.Seconds
	}
	return total
}

// resultsOf returns the results of the last call of a method.
func (o outcome) resultsOf(method string) (results []any) {
	for _, call := range o.calls {
		if call.Method == method {
			results = call.Results
		}
	}
	return results
}

func (h *proxmoxHost) must(format string, args ...any) outcome {
	h.t.Helper()
	o := h.run(fmt.Sprintf(format, args...), true)
	if o.err() != "" {
		h.t.FailNow()
	}
	return o
}

// expect checks the first result of a method.
func (h *proxmoxHost) expect(line, method, want string) {
	h.t.Helper()
	results := h.must("%s", line).resultsOf(method)
	if text, _ := json.Marshal(results[0]); strings.Trim(string(text), `"`) != want {
		h.t.Fatalf("%s: %s returns %s, want %s", line, method, text, want)
	}
}

func (h *proxmoxHost) expectError(line, words string) outcome {
	h.t.Helper()
	o := h.run(line, false)
	if o.err() == "" || !strings.Contains(o.err(), words) {
		h.t.Fatalf("%s: want an error with %q", line, words)
	}
	return o
}

func (h *proxmoxHost) expectDisks(storage string, want ...string) {
	h.t.Helper()
	var got []string
	for _, image := range h.must("vdisk_list %s", storage).resultsOf("list_images")[0].([]any) {
		got = append(got, strings.TrimPrefix(image.(map[string]any)["volid"].(string), storage+":"))
	}
	if slices.Sort(got); !slices.Equal(got, want) {
		h.t.Fatalf("storage %s has the disks %q, want %q", storage, got, want)
	}
}

// activate returns the path of a disk, or with a name that of its snapshot.
func (h *proxmoxHost) activate(disk string, snapshot ...string) string {
	h.t.Helper()
	name := append(snapshot, "-")[0]
	h.must("activate_volumes [%s] %s", disk, name)
	key := disk + " " + name
	if h.paths[key] == "" {
		h.paths[key] = h.must("map_volume %s", key).resultsOf("path")[0].(string)
	}
	return h.paths[key]
}

// patternSize fits the smallest disk.
const patternSize = 128 << 10

func (h *proxmoxHost) write(path string, pattern int) {
	h.t.Helper()
	h.shell("qemu-io -f raw -t none -c 'write -P %d 0 %d' -c flush %s", pattern, patternSize, path)
}

func (h *proxmoxHost) expectPattern(path string, pattern int) {
	h.t.Helper()
	h.shell("qemu-io -r -f raw -t none -c 'read -P %d 0 %d' %s", pattern, patternSize, path)
}

func (h *proxmoxHost) expectSize(path string, size int) {
	h.t.Helper()
	if got := h.shell("blockdev --getsize64 %s", path); got != strconv.Itoa(size) {
		h.t.Fatalf("%s has %s bytes, want %d", path, got, size)
	}
}

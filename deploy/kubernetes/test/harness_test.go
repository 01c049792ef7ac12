//go:build kubernetes

// Package kubernetes_test tests the CSI driver on a real Kubernetes, with the real sidecars.
package kubernetes_test

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"
)

// timeout bounds each wait. The tests assert no timings.
const timeout = 4 * time.Minute

// cluster is a Kubernetes cluster that the script "cluster" runs.
type cluster struct {
	testing.TB
	root, dir string // the repository, and the cluster's KUBE_DIR
}

func newCluster(t testing.TB) *cluster {
	root, err := filepath.Abs("../../..")
	if err != nil {
		t.Fatal(err)
	}
	return &cluster{t, root, t.TempDir()}
}

func startCluster(t testing.TB, nodes int) *cluster {
	t.Helper()
	c := newCluster(t)
	t.Cleanup(func() {
		if t.Failed() {
			c.logState()
		}
		if _, err := c.try(context.Background(), "", "down"); err != nil {
			t.Error(err)
		}
	})
	for _, name := range []string{"deploy", "bin"} { // Commands run here, with the paths that the documents use.
		c.must(os.Symlink(filepath.Join(c.root, name), filepath.Join(c.dir, name)))
	}
	c.run("up", fmt.Sprint(nodes))
	return c
}

func (c *cluster) forSubtest(t *testing.T) *cluster { return &cluster{t, c.root, c.dir} }

func (c *cluster) must(err error) {
	c.Helper()
	if err != nil {
		c.Fatal(err)
	}
}

func (c *cluster) command(ctx context.Context, program string, args ...string) *exec.Cmd {
	cmd := exec.CommandContext(ctx, program, args...)
	// With these settings "make image" reuses what the tests have compiled.
	cmd.Dir, cmd.Env = c.dir, append(os.Environ(), "KUBE_DIR="+c.dir, "UNOPTIMIZED=1", "RELEASE_FLAGS="+os.Getenv("GOFLAGS"))
	cmd.WaitDelay = time.Second
	return cmd
}

func output(cmd *exec.Cmd) (string, error) {
	var stderr bytes.Buffer
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		err = fmt.Errorf("%.200s: %w: %s%s", strings.Join(cmd.Args[1:], " "), err, out, &stderr)
	}
	return strings.TrimSpace(string(out)), err
}

func (c *cluster) script() string { return filepath.Join(c.root, "deploy/kubernetes/test/cluster") }

// try runs the script "cluster".
func (c *cluster) try(ctx context.Context, stdin string, args ...string) (string, error) {
	cmd := c.command(ctx, c.script(), args...)
	cmd.Stdin = strings.NewReader(stdin)
	return output(cmd)
}

func (c *cluster) run(args ...string) string {
	c.Helper()
	out, err := c.try(c.Context(), "", args...)
	c.must(err)
	return out
}

func (c *cluster) kubectl(args ...string) string {
	c.Helper()
	return c.run(append([]string{"kubectl"}, args...)...)
}

func (c *cluster) apply(format string, args ...any) {
	c.Helper()
	_, err := c.try(c.Context(), fmt.Sprintf(format, args...), "kubectl", "apply", "-f", "-")
	c.must(err)
}

func (c *cluster) get(object, path string) string {
	c.Helper()
	return c.kubectl("get", object, "-o", "jsonpath={"+path+"}")
}

// await repeats a command of the script until its output satisfies a condition, and returns it.
func (c *cluster) await(isDone func(output string) bool, args ...string) string {
	c.Helper()
	for deadline := time.Now().Add(timeout); ; {
		out, err := c.try(c.Context(), "", args...)
		if err == nil && isDone(out) {
			return out
		}
		if time.Now().After(deadline) {
			c.Fatalf("timed out waiting for %v: %v: %s", args, err, out)
		}
		<-time.After(500 * time.Millisecond)
	}
}

func matches(pattern string) func(string) bool { return regexp.MustCompile(pattern).MatchString }

func (c *cluster) awaitField(object, path, pattern string) string {
	c.Helper()
	return c.await(matches(pattern), "kubectl", "get", object, "-o", "jsonpath={"+path+"}")
}

// documentedCommands returns the lines of the block in docs/kubernetes.md that has a prefix.
func (c *cluster) documentedCommands(prefix string) []string {
	page, err := os.ReadFile(filepath.Join(c.root, "docs/kubernetes.md"))
	c.must(err)
	return strings.Split(string(regexp.MustCompile("(?s)```sh\n(" + prefix + ".*?)\n```").FindSubmatch(page)[1]), "\n")
}

// installAsDocumented runs the first five commands of docs/kubernetes.md against three servers.
func (c *cluster) installAsDocumented() {
	c.Helper()
	c.run("storage", "bin/cairn")
	commands := c.documentedCommands("make image")
	if len(commands) != 5 {
		c.Fatalf("the page starts with %d commands, want 5", len(commands))
	}
	for _, command := range commands {
		switch strings.Fields(command)[0] {
		case "make":
			c.make(command)
		case "ctr":
			for node := range strings.FieldsSeq(c.get("nodes", ".items[*].metadata.name")) {
				c.run("exec", node, "sh", "-c", command)
			}
		default:
			c.run("exec", "hub", "sh", "-c", command)
		}
	}
	c.await(matches("UTC"), "kubectl", "logs", "hello")
}

func (c *cluster) make(command string) {
	c.Helper()
	cmd := c.command(c.Context(), "sh", "-c", command)
	cmd.Dir = c.root
	_, err := output(cmd)
	c.must(err)
}

func (c *cluster) logState() {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	out, err := c.try(ctx, "", "exec", "hub", "sh", "-c", `kubectl get pods,pvc,volumeattachments -A -o wide
		kubectl get events -A --field-selector type=Warning | grep -v ClusterDNS | tail -n 20
		tail -n 12 state/node*/log/pods/*/cairn/*.log`)
	c.Log(out, err)
}

// createClaim creates a claim. extra holds more fields of its spec.
func (c *cluster) createClaim(name, class, size, extra string) {
	c.Helper()
	c.apply(`{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: %s},
		spec: {storageClassName: %q, accessModes: [ReadWriteOnce], resources: {requests: {storage: %s}}, %s}}`, name, class, size, extra)
}

// podSpec returns a pod that runs a script without root, with each claim at /data0, /data1 and so on.
func podSpec(script, extra string, claims ...string) string {
	var mounts, volumes []string
	for i, claim := range claims {
		mounts = append(mounts, fmt.Sprintf("{name: v%d, mountPath: /data%[1]d}", i))
		volumes = append(volumes, fmt.Sprintf("{name: v%d, persistentVolumeClaim: {claimName: %s}}", i, claim))
	}
	return fmt.Sprintf(`{terminationGracePeriodSeconds: 1, securityContext: {runAsUser: 1000, fsGroup: 2000}, volumes: [%s],
		containers: [{name: main, image: "busybox:1.37", command: [sh, -ec, %q], volumeMounts: [%s]}], %s}`,
		strings.Join(volumes, ", "), script, strings.Join(mounts, ", "), extra)
}

// runPod runs a script to its end, and returns its output.
func (c *cluster) runPod(name, script, extra string, claims ...string) string {
	c.Helper()
	c.apply(`{apiVersion: v1, kind: Pod, metadata: {name: %s}, spec: %s}`, name, podSpec(script, "restartPolicy: Never, "+extra, claims...))
	phase, out := c.awaitField("pod/"+name, ".status.phase", "Succeeded|Failed"), c.kubectl("logs", name)
	if phase != "Succeeded" {
		c.Fatalf("pod %s has failed: %s", name, out)
	}
	c.kubectl("delete", "pod", name)
	return out
}

// volumeOf returns the ID of a claim's volume.
func (c *cluster) volumeOf(claim string) string {
	c.Helper()
	return c.get("pv/"+c.awaitField("pvc/"+claim, ".spec.volumeName", "."), ".spec.csi.volumeHandle")
}

//go:build kubernetes

package kubernetes_test

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// withHelm runs a shell command in the repository, with helm in its PATH.
func (c *cluster) withHelm(command string) (string, error) {
	cmd := c.command(c.Context(), "sh", "-ec", "PATH=$(deploy/kubernetes/test/tools); "+command)
	cmd.Dir = c.root
	return output(cmd)
}

const template = "helm template deploy/kubernetes/cairn-csi --kube-version 1.34.0 "

func TestManifestsMatchChart(t *testing.T) {
	c := newCluster(t)
	if _, err := c.withHelm("deploy/kubernetes/manifests/generate " + c.dir + "; diff -rux generate deploy/kubernetes/manifests " + c.dir); err != nil {
		t.Errorf("%v\nrun deploy/kubernetes/manifests/generate", err)
	}
}

func TestChartUsesKubeletDir(t *testing.T) {
	out, err := newCluster(t).withHelm(template + "--set kubeletDir=/var/snap/kubelet")
	if err != nil || strings.Contains(out, "/var/lib/kubelet") || !strings.Contains(out, "/var/snap/kubelet/plugins_registry") {
		t.Errorf("%v\n%s", err, out)
	}
}

func TestChartHasVersionsOfBuiltSidecars(t *testing.T) {
	c := newCluster(t)
	out, err := c.withHelm(template + "--set sidecars.repository=mirror --api-versions snapshot.storage.k8s.io/v1")
	c.must(err)
	module, err := os.ReadFile(filepath.Join(c.root, "deploy/kubernetes/sidecars/go.mod"))
	c.must(err)
	for _, name := range []string{"provisioner", "attacher", "resizer", "snapshotter"} {
		_, rest, _ := strings.Cut(string(module), "\tgithub.com/kubernetes-csi/external-"+name+"/v")
		if image := "mirror/csi-" + name + ":" + strings.Fields(rest)[1]; !strings.Contains(out, image) {
			t.Errorf("the chart does not use %s", image)
		}
	}
}

func TestChartRejectsBadValues(t *testing.T) {
	for flags, want := range map[string]string{
		"--set kubeletdir=/x":                                "kubeletdir",
		"--set kubeletDir=relative":                          "kubeletDir",
		"--set config=kubernetes.toml":                       "--set-file",
		"--set config=addresses --set servers.nodes={a}":     "set either config or servers.nodes",
		"--set servers.nodes={a} --namespace kube-system":    "namespace of their own",
		"--set storageClasses.cairn.reclaimPolicy=Sometimes": "reclaimPolicy",
	} {
		_, err := newCluster(t).withHelm(template + flags + " 2>&1 >/dev/null")
		if _, message, _ := strings.Cut(fmt.Sprint(err), "Error:"); !strings.Contains(message, want) {
			t.Errorf("%s: got %v, want an error with %q", flags, err, want)
		}
	}
}

func TestChartLetsControllerDeletePodsOnlyForFencing(t *testing.T) {
	for flags, want := range map[string]bool{"": false, "--set fenceAfterSeconds=30": true} {
		out, err := newCluster(t).withHelm(template + flags)
		for _, text := range []string{"--fence-after=30s]", "[pods], verbs: [list, delete]", "[volumeattachments], verbs: [delete]"} {
			if err != nil || strings.Contains(out, text) != want {
				t.Errorf("%q: %v; has %q: want %v", flags, err, text, want)
			}
		}
	}
}

func TestChartPreservesNumericParameters(t *testing.T) {
	for parameter, want := range map[string]string{
		`uid: 1000680000`: `uid: "1000680000"`,
		`mode: "0777"`:    `mode: "0777"`,
		`mode: 775`:       `mode: "775"`,
		`mode: 0777`:      "put it in quotes",
	} {
		out, err := newCluster(t).withHelm("echo 'storageClasses: {a: {parameters: {" + parameter + "}}}' | " + template + "-f - 2>&1 || true")
		if err != nil || !strings.Contains(out, want) {
			t.Errorf("%s: got %v, want %s in\n%s", parameter, err, want, out)
		}
	}
}

// The test cluster has no SELinux. The type must apply to the pod, so that the registrar has it.
func TestChartGivesNodePodSELinuxType(t *testing.T) {
	out, err := newCluster(t).withHelm(template + "--show-only templates/node.yaml")
	if pod, _, _ := strings.Cut(out, " containers:"); err != nil || !strings.Contains(pod, "seLinuxOptions: {type: spc_t}") {
		t.Errorf("%v\n%s", err, out)
	}
}

//go:build kubernetes

package kubernetes_test

import (
	"bufio"
	"context"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/grpc"
)

const claimCount = 100

// nullDriver creates volumes that do not exist. It is the limit that Cairn is compared with.
type nullDriver struct {
	csi.UnimplementedIdentityServer
	csi.UnimplementedControllerServer
}

func (nullDriver) GetPluginInfo(context.Context, *csi.GetPluginInfoRequest) (*csi.GetPluginInfoResponse, error) {
	return &csi.GetPluginInfoResponse{Name: "null", VendorVersion: "1"}, nil
}

func (nullDriver) Probe(context.Context, *csi.ProbeRequest) (*csi.ProbeResponse, error) {
	return &csi.ProbeResponse{}, nil
}

func (nullDriver) GetPluginCapabilities(context.Context, *csi.GetPluginCapabilitiesRequest) (*csi.GetPluginCapabilitiesResponse, error) {
	return &csi.GetPluginCapabilitiesResponse{Capabilities: []*csi.PluginCapability{{
		Type: &csi.PluginCapability_Service_{Service: &csi.PluginCapability_Service{Type: csi.PluginCapability_Service_CONTROLLER_SERVICE}},
	}}}, nil
}

func (nullDriver) ControllerGetCapabilities(context.Context, *csi.ControllerGetCapabilitiesRequest) (*csi.ControllerGetCapabilitiesResponse, error) {
	return &csi.ControllerGetCapabilitiesResponse{Capabilities: []*csi.ControllerServiceCapability{{
		Type: &csi.ControllerServiceCapability_Rpc{Rpc: &csi.ControllerServiceCapability_RPC{Type: csi.ControllerServiceCapability_RPC_CREATE_DELETE_VOLUME}},
	}}}, nil
}

func (nullDriver) CreateVolume(_ context.Context, req *csi.CreateVolumeRequest) (*csi.CreateVolumeResponse, error) {
	return &csi.CreateVolumeResponse{Volume: &csi.Volume{VolumeId: req.GetName(), CapacityBytes: req.GetCapacityRange().GetRequiredBytes()}}, nil
}

// startNullDriver runs the chart's provisioner, with the chart's arguments, for the class "nothing".
func (c *cluster) startNullDriver() {
	socket := filepath.Join(c.dir, "null.sock")
	listener, err := net.Listen("unix", socket)
	c.must(err)
	server := grpc.NewServer()
	csi.RegisterIdentityServer(server, nullDriver{})
	csi.RegisterControllerServer(server, nullDriver{})
	go func() { _ = server.Serve(listener) }()
	c.Cleanup(server.Stop)
	args := c.kubectl("--namespace=kube-system", "get", "deployment/cairn-csi-controller", "-o", `jsonpath={.spec.template.spec.containers[?(@.name=="csi-provisioner")].args[*]}`)
	c.run("exec", "hub", "sh", "-c", "setsid csi-provisioner --kubeconfig=$KUBECONFIG --leader-election-namespace=default --csi-address="+socket+" "+args+" >state/log/null.log 2>&1 &")
	c.apply(`{apiVersion: storage.k8s.io/v1, kind: StorageClass, metadata: {name: nothing}, provisioner: "null"}`)
	c.createClaim("first", "nothing", "16Mi", "")
	c.awaitField("pvc/first", ".status.phase", "Bound")
}

// timeBinding creates claims in a new namespace, and returns the time until all are bound.
func (c *cluster) timeBinding(namespace, class string) time.Duration {
	c.kubectl("create", "namespace", namespace)
	var claims strings.Builder
	for i := range claimCount {
		fmt.Fprintf(&claims, "---\n{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: c%d, namespace: %s},"+
			" spec: {storageClassName: %s, accessModes: [ReadWriteOnce], resources: {requests: {storage: 16Mi}}}}\n", i, namespace, class)
	}
	// The watch ends with the hub, at the latest.
	watch := c.command(c.Context(), c.script(), "kubectl", "get", "pvc", "--watch", "--namespace="+namespace, "--request-timeout="+timeout.String())
	out, err := watch.StdoutPipe()
	c.must(err)
	c.must(watch.Start())
	c.Cleanup(func() { _ = watch.Wait() })
	start := time.Now()
	_, err = c.try(c.Context(), claims.String(), "kubectl", "create", "-f", "-")
	c.must(err)
	bound := map[string]bool{}
	for lines := bufio.NewScanner(out); len(bound) < claimCount; {
		if !lines.Scan() {
			c.Fatalf("only %d claims are bound", len(bound))
		}
		if fields := strings.Fields(lines.Text()); fields[1] == "Bound" {
			bound[fields[0]] = true
		}
	}
	return time.Since(start)
}

// timePod returns the time from a new claim to its running pod, and the part of it that the plugins
// report for their four calls.
func (c *cluster) timePod(name string) (total, inCairn time.Duration) {
	start := time.Now()
	c.createClaim(name, "cairn", "1Gi", "")
	c.apply(`{apiVersion: v1, kind: Pod, metadata: {name: %s}, spec: %s}`, name, podSpec("exec sleep 3600", "", name))
	c.kubectl("wait", "--for=condition=Ready", "pod/"+name, "--timeout="+timeout.String())
	total = time.Since(start)
	calls := regexp.MustCompile(`method=(\w+) object=(?:` + c.volumeOf(name) + `|` + c.get("pvc/"+name, ".spec.volumeName") + `) took=(\S+)`)
	logs, err := filepath.Glob(filepath.Join(c.dir, "state/node*/log/pods/*/cairn/*.log"))
	c.must(err)
	methods := map[string]bool{}
	for _, path := range logs {
		log, err := os.ReadFile(path)
		c.must(err)
		for _, call := range calls.FindAllStringSubmatch(string(log), -1) {
			took, err := time.ParseDuration(call[2])
			c.must(err)
			inCairn, methods[call[1]] = inCairn+took, true
		}
	}
	if len(methods) != 4 {
		c.Fatalf("the logs have the calls %v", methods)
	}
	return total, inCairn
}

func median(durations []time.Duration) float64 {
	slices.Sort(durations)
	return durations[len(durations)/2].Seconds()
}

// BenchmarkKubernetes reports medians: of five pods, and of three alternating rounds of claims.
func BenchmarkKubernetes(b *testing.B) {
	c := startCluster(b, 2)
	c.installAsDocumented()
	c.startNullDriver()
	c.createClass("single", "type: volume")
	times := map[string][]time.Duration{}
	for i := range 5 {
		total, inCairn := c.timePod(fmt.Sprint("pod", i))
		times["pod"], times["pod-in-cairn"] = append(times["pod"], total), append(times["pod-in-cairn"], inCairn)
	}
	for i := range 3 {
		for _, class := range []string{"nothing", "single", "cairn"} {
			times[class] = append(times[class], c.timeBinding(fmt.Sprint(class, i), class))
		}
	}
	b.Log(times)
	for name, durations := range times {
		b.ReportMetric(median(durations), "s/"+name)
	}
	for _, class := range []string{"single", "cairn"} {
		b.ReportMetric(median(times[class])/median(times["nothing"]), class+"/nothing")
	}
}

// Package kubetest is a small Kubernetes API server for tests. It has no controllers, and serves only
// the requests that the Helm chart allows for the fencing of nodes.
package kubetest

import (
	"encoding/json"
	"encoding/pem"
	"fmt"
	"maps"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/cairn-storage/cairn/internal/kubeapi"
)

// pageSize is small, so that clients must follow the pages of most lists.
const pageSize = 2

// Object is the JSON of an object.
type Object = map[string]any

// Server holds nodes, pods, PersistentVolumes and VolumeAttachments. All pods and claims are in the
// namespace "shop".
type Server struct {
	// AccountDir has the credentials of a service account.
	AccountDir string

	t       *testing.T
	address string
	mu      sync.Mutex
	objects map[string]Object // by resource/name
	uids    int
	admit   func(*http.Request) bool
}

// Start runs a server on loopback until the test ends.
func Start(t *testing.T) *Server {
	t.Helper()
	s := &Server{AccountDir: t.TempDir(), t: t, objects: make(map[string]Object)}
	mux := http.NewServeMux()
	const attachments = "/apis/storage.k8s.io/v1/volumeattachments"
	for pattern, resource := range map[string]string{
		"GET /api/v1/nodes": "nodes", "GET /api/v1/pods": "pods", "DELETE /api/v1/namespaces/shop/pods/{name}": "pods",
		"GET /api/v1/persistentvolumes/{name}": "persistentvolumes", "GET " + attachments: "attachments", attachments + "/{name}": "attachments",
	} {
		mux.HandleFunc(pattern, func(w http.ResponseWriter, r *http.Request) { s.serve(w, r, resource) })
	}
	server := httptest.NewTLSServer(mux)
	t.Cleanup(server.Close)
	s.address = server.Listener.Addr().String()
	ca := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: server.Certificate().Raw})
	for name, data := range map[string][]byte{"ca.crt": ca, "namespace": []byte("cairn"), "token": []byte("token")} {
		if err := os.WriteFile(filepath.Join(s.AccountDir, name), data, 0o600); err != nil {
			t.Fatal(err)
		}
	}
	return s
}

// Getenv returns the environment of a pod.
func (s *Server) Getenv(name string) string {
	host, port, _ := net.SplitHostPort(s.address)
	return map[string]string{"KUBERNETES_SERVICE_HOST": host, "KUBERNETES_SERVICE_PORT": port}[name]
}

// Admit sets a function that sees each request first. If it returns false, the request fails.
func (s *Server) Admit(admit func(*http.Request) bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.admit = admit
}

// put creates or replaces an object. Later keys of the JSON text replace earlier ones.
func (s *Server) put(resource, name, format string, args ...any) {
	s.t.Helper()
	object := Object{"metadata": Object{}}
	if err := json.Unmarshal(fmt.Appendf(nil, format, args...), &object); err != nil {
		s.t.Error(err)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.uids++
	maps.Copy(field(object, "metadata"), Object{"name": name, "namespace": "shop", "uid": fmt.Sprint(s.uids), "labels": Object{}})
	s.objects[resource+"/"+name] = object
}

func field(o Object, key string) Object {
	value, _ := o[key].(Object)
	return value
}

// SetNodes creates or replaces nodes, with the status of their condition Ready.
func (s *Server) SetNodes(ready string, names ...string) {
	for _, name := range names {
		s.put("nodes", name, `{"status": {"conditions": [{"type": "DiskPressure", "status": "False"}, {"type": "Ready", "status": %q}]}}`, ready)
	}
}

// DeleteNode deletes a node, and leaves its pods and attachments.
func (s *Server) DeleteNode(name string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.objects, "nodes/"+name)
}

// Attach creates or replaces a claim's PersistentVolume and its VolumeAttachment.
func (s *Server) Attach(driver, claim, handle, node string) {
	s.put("persistentvolumes", "pv-"+claim, `{"spec": {"claimRef": {"namespace": "shop", "name": %q}, "csi": {"volumeHandle": %q}}}`, claim, handle)
	s.put("attachments", kubeapi.AttachmentName(driver, handle, node),
		`{"spec": {"attacher": %q, "nodeName": %q, "source": {"persistentVolumeName": "pv-%s"}}}`, driver, node, claim)
}

// Pod describes a running pod of a StatefulSet. Its JSON texts replace that default.
type Pod struct {
	Name, Node string
	Claims     []string
	// Volume is the source of one more volume, named "extra". Spec and Top are more keys of the spec
	// and of the pod, each with a leading comma.
	Volume, Spec, Top string
}

// PutPod creates or replaces a pod.
func (s *Server) PutPod(p Pod) {
	volumes := `{"name": "token", "projected": {}}`
	for _, claim := range p.Claims {
		volumes += fmt.Sprintf(`, {"name": %q, "persistentVolumeClaim": {"claimName": %[1]q}}`, claim)
	}
	if p.Volume != "" {
		volumes += `, {"name": "extra", ` + p.Volume + "}"
	}
	s.put("pods", p.Name, `{"metadata": {"ownerReferences": [{"kind": "StatefulSet", "controller": true}]}, "status": {"phase": "Running"},
		"spec": {"nodeName": %q, "volumes": [%s],
		"tolerations": [{"key": "node.kubernetes.io/unreachable", "operator": "Exists", "effect": "NoExecute", "tolerationSeconds": 300}] %s} %s}`,
		p.Node, volumes, p.Spec, p.Top)
}

// State lists the pods by name, and then the attachments as claim@node, followed by * if they have
// a label.
func (s *Server) State() string {
	s.mu.Lock()
	defer s.mu.Unlock()
	var pods, attachments []string
	for key, o := range s.objects {
		switch resource, name, _ := strings.Cut(key, "/"); resource {
		case "pods":
			pods = append(pods, name)
		case "attachments":
			spec := field(o, "spec")
			text := fmt.Sprint(field(spec, "source")["persistentVolumeName"], "@", spec["nodeName"], strings.Repeat("*", len(field(field(o, "metadata"), "labels"))))
			attachments = append(attachments, strings.TrimPrefix(text, "pv-"))
		}
	}
	slices.Sort(pods)
	slices.Sort(attachments)
	return strings.Join(append(pods, attachments...), " ")
}

func (s *Server) serve(w http.ResponseWriter, r *http.Request, resource string) {
	s.mu.Lock()
	admit := s.admit
	s.mu.Unlock()
	isAdmitted := admit == nil || admit(r)
	s.mu.Lock()
	defer s.mu.Unlock()
	code, response := http.StatusServiceUnavailable, Object{"reason": "ServiceUnavailable"}
	if isAdmitted {
		code, response = s.respond(r, resource)
	}
	w.WriteHeader(code)
	_ = json.NewEncoder(w).Encode(response)
}

func (s *Server) respond(r *http.Request, resource string) (int, Object) {
	key := resource + "/" + r.PathValue("name")
	if r.PathValue("name") == "" {
		return http.StatusOK, s.list(r, key)
	}
	var body Object
	_ = json.NewDecoder(r.Body).Decode(&body) // A GET has none.
	object := s.objects[key]
	metadata := field(object, "metadata")
	switch {
	case object == nil:
		return http.StatusNotFound, Object{"reason": "NotFound"}
	case r.Method == http.MethodGet:
	case r.Method == http.MethodPatch && field(body, "metadata")["uid"] == metadata["uid"]:
		labels := field(metadata, "labels")
		maps.Copy(labels, field(field(body, "metadata"), "labels"))
		maps.DeleteFunc(labels, func(_ string, value any) bool { return value == nil })
	case r.Method == http.MethodDelete && field(body, "preconditions")["uid"] == metadata["uid"]:
		if metadata["deletionTimestamp"] = "2026-01-01T00:00:00Z"; metadata["finalizers"] == nil && body["gracePeriodSeconds"] == 0.0 {
			delete(s.objects, key)
		}
	default:
		return http.StatusConflict, Object{"reason": "Conflict"}
	}
	return http.StatusOK, object
}

func (s *Server) list(r *http.Request, prefix string) Object {
	node := strings.TrimPrefix(r.FormValue("fieldSelector"), "spec.nodeName=")
	var items []Object
	for _, key := range slices.Sorted(maps.Keys(s.objects)) {
		o := s.objects[key]
		if !strings.HasPrefix(key, prefix) || key <= r.FormValue("continue") || node != "" && field(o, "spec")["nodeName"] != node {
			continue
		}
		if items = append(items, o); len(items) == pageSize {
			return Object{"items": items, "metadata": Object{"continue": key}}
		}
	}
	return Object{"items": items}
}

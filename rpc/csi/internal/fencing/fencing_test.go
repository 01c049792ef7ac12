package fencing

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"path"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/internal/kubeapi"
	"github.com/cairn-storage/cairn/internal/testkit/kubetest"
	"github.com/cairn-storage/cairn/rpc/csi/internal/plugin"
)

const grace = 30 * time.Second

// world has the nodes n1 to n4. Node n1 is unreachable, and has the volumes a and b.
type world struct {
	*kubetest.Server
	t      *testing.T
	fencer *Fencer
	now    time.Time

	mu                   sync.Mutex
	fenced               []string
	checkErrs, fenceErrs map[string]error
}

func newWorld(t *testing.T, pods ...kubetest.Pod) *world {
	w := &world{Server: kubetest.Start(t), t: t, checkErrs: map[string]error{}, fenceErrs: map[string]error{}}
	w.SetNodes("Unknown", "n1")
	w.SetNodes("True", "n2", "n3", "n4")
	w.Attach(plugin.Name, "a", "a", "n1")
	w.Attach(plugin.Name, "b", "b", "n1")
	for _, pod := range pods {
		w.PutPod(pod)
	}
	w.restart()
	return w
}

func pod(name string, claims ...string) kubetest.Pod {
	return kubetest.Pod{Name: name, Node: "n1", Claims: claims}
}

func (w *world) restart() {
	kube, err := kubeapi.New(w.Getenv, w.AccountDir)
	if err != nil {
		w.t.Fatal(err)
	}
	w.fencer = &Fencer{Kubernetes: kube, Storage: w, After: grace, Now: func() time.Time { return w.now }, Log: slog.New(slog.DiscardHandler)}
}

func (w *world) CheckCanFence(_ context.Context, volume, _ string) error { return w.checkErrs[volume] }

func (w *world) Fence(ctx context.Context, volume, node string) error {
	if w.fencer.CheckCanPublish(ctx, volume, node) == nil {
		w.t.Errorf("the attacher could undo the fence of %s", volume)
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.fenceErrs[volume] == nil {
		w.fenced = slices.Compact(slices.Sorted(slices.Values(append(w.fenced, volume+"@"+node))))
	}
	return w.fenceErrs[volume]
}

func (w *world) runAfter(d time.Duration) error {
	w.now = w.now.Add(d)
	return w.fencer.Run(w.t.Context())
}

func (w *world) fences() string {
	w.mu.Lock()
	defer w.mu.Unlock()
	return strings.Join(w.fenced, " ")
}

func (w *world) expect(state, fenced string) {
	w.t.Helper()
	if w.State() != state || w.fences() != fenced {
		w.t.Errorf("Kubernetes has %q, and %q is fenced; want %q and %q", w.State(), w.fences(), state, fenced)
	}
}

func TestOnlyCompletelyFencedPodsAreDeleted(t *testing.T) {
	type pods = []kubetest.Pod
	with := func(volume, spec, top string) pods {
		return pods{{Name: "p", Node: "n1", Claims: []string{"a"}, Volume: volume, Spec: spec, Top: top}}
	}
	const both = "a@n1 b@n1"
	for name, c := range map[string]struct {
		pods               pods
		prepare            func(*world)
		state, fenced, err string
	}{
		"own volumes":      {pods: pods{pod("p", "a", "b"), pod("q", "b"), pod("stateless")}, state: "stateless", fenced: both},
		"scratch space":    {pods: with(`"emptyDir": {}`, "", ""), fenced: both},
		"ephemeral claim":  {pods: with(`"ephemeral": {}`, "", ""), prepare: func(w *world) { w.Attach(plugin.Name, "p-extra", "e", "n1") }, fenced: both + " e@n1"},
		"inline volume":    {pods: with(`"nfs": {}`, "", ""), state: "p a@n1", fenced: "b@n1", err: "of the kind nfs"},
		"no controller":    {pods: with("", "", `, "metadata": {}`), state: "p a@n1", fenced: "b@n1", err: "has no controller"},
		"already deleted":  {pods: with("", "", `, "metadata": {"deletionTimestamp": "2026"}`), fenced: both},
		"meant to stay":    {pods: with("", `, "tolerations": [{"operator": "Exists"}]`, ""), state: "p a@n1", fenced: "b@n1", err: "tolerates"},
		"completed":        {pods: with(`"nfs": {}`, "", `, "status": {"phase": "Succeeded"}`), state: "p", fenced: both},
		"with a finalizer": {pods: with("", "", `, "metadata": {"deletionTimestamp": "2026", "finalizers": ["job"]}`), state: "p a@n1*", fenced: both},
		"another driver": {
			pods: pods{pod("p", "a", "x"), pod("q", "b")}, prepare: func(w *world) { w.Attach("other", "x", "x", "n1") },
			state: "p a@n1 x@n1", fenced: "b@n1", err: "shop/x, which Cairn has not attached",
		},
		"connected to a pod that stays": {pods: pods{pod("p", "b", "x"), pod("q", "a", "b"), pod("r", "a")}, state: "p q r " + both, err: "shop/x"},
		"ReadWriteMany": {
			pods: pods{pod("p", "a"), {Name: "q", Node: "n2", Claims: []string{"a"}}}, prepare: func(w *world) { w.Attach(plugin.Name, "a", "a", "n2") },
			state: "q a@n2", fenced: both,
		},
		"a volume cannot be fenced": {
			pods: pods{pod("p", "a", "b")}, prepare: func(w *world) { w.checkErrs["b"] = cairn.ErrNotSupported }, state: "p " + both, err: "its pods stay",
		},
		"Cairn is unreachable": {
			pods: pods{pod("p", "a", "b")}, prepare: func(w *world) { w.checkErrs["a"] = cairn.ErrUnavailable }, state: "p " + both, err: "unavailable",
		},
		"a fence fails": {
			pods: pods{pod("p", "a", "b")}, prepare: func(w *world) { w.fenceErrs["b"] = errors.New("down") }, state: "p a@n1* b@n1*", fenced: "a@n1", err: "fence claim shop/b",
		},
		"the kubelet reports":  {pods: pods{pod("p", "a")}, prepare: func(w *world) { w.SetNodes("False", "n1") }, state: "p " + both},
		"the node is deleted":  {pods: pods{pod("p", "a")}, prepare: func(w *world) { w.DeleteNode("n1") }, fenced: both},
		"half of the nodes":    {pods: pods{pod("p", "a")}, prepare: func(w *world) { w.SetNodes("Unknown", "n2") }, fenced: both},
		"most nodes not ready": {pods: pods{pod("p", "a")}, prepare: func(w *world) { w.SetNodes("False", "n2", "n3") }, state: "p " + both, err: "3 of 4 nodes"},
	} {
		t.Run(name, func(t *testing.T) {
			w := newWorld(t, c.pods...)
			if c.prepare != nil {
				c.prepare(w)
			}
			before := w.State()
			_, _ = w.runAfter(0), w.runAfter(grace-time.Second)
			w.expect(before, "")
			if err := w.runAfter(time.Second); (err == nil) != (c.err == "") || !strings.Contains(fmt.Sprint(err), c.err) {
				t.Errorf("got %v, want an error with %q", err, c.err)
			}
			w.expect(c.state, c.fenced)
		})
	}
}

func TestWaitStartsAgain(t *testing.T) {
	for name, interrupt := range map[string]func(*world){
		"the node reports":         func(w *world) { w.SetNodes("True", "n1") },
		"most nodes are not ready": func(w *world) { w.SetNodes("Unknown", "n2", "n3") },
		"the API server fails":     func(w *world) { w.Admit(func(*http.Request) bool { return false }) },
	} {
		t.Run(name, func(t *testing.T) {
			w := newWorld(t, pod("p", "a", "b"))
			_ = w.runAfter(0)
			interrupt(w)
			_ = w.runAfter(time.Hour)
			w.Admit(nil)
			w.SetNodes("Unknown", "n1")
			w.SetNodes("True", "n2", "n3")
			_ = w.runAfter(time.Second)
			w.expect("p a@n1 b@n1", "")
			_ = w.runAfter(grace)
			w.expect("", "a@n1 b@n1")
		})
	}
}

// The controller stops before each of its requests in turn, and the node returns meanwhile.
func TestRestartFinishesWhatWasStarted(t *testing.T) {
	for allowed, isComplete := int64(0), false; !isComplete; allowed++ {
		w := newWorld(t, pod("p", "a", "b"), pod("q", "b"))
		_ = w.runAfter(0)
		var requests atomic.Int64
		checkOrder := func(r *http.Request) bool {
			users := map[string]string{kubeapi.AttachmentName(plugin.Name, "a", "n1"): "p", kubeapi.AttachmentName(plugin.Name, "b", "n1"): "pq"}[path.Base(r.URL.Path)]
			if r.Method == http.MethodDelete && (w.fences() != "a@n1 b@n1" || strings.ContainsAny(w.State(), users)) {
				t.Errorf("%s is deleted too early: Kubernetes has %q, and %q is fenced", r.URL.Path, w.State(), w.fences())
			}
			return true
		}
		w.Admit(func(r *http.Request) bool { return requests.Add(1) <= allowed && checkOrder(r) })
		isComplete = w.runAfter(grace) == nil
		before := w.State()
		w.Admit(checkOrder)
		w.SetNodes("True", "n1")
		w.restart()
		if err := w.runAfter(0); err != nil {
			t.Fatal(err)
		}
		if before == "p q a@n1 b@n1" {
			w.expect(before, "")
		} else {
			w.expect("", "a@n1 b@n1")
		}
	}
}

func TestLateObstacleLiftsFence(t *testing.T) {
	w := newWorld(t, pod("p", "a", "b"))
	w.fenceErrs["b"] = cairn.ErrNotSupported
	_, _ = w.runAfter(0), w.runAfter(grace)
	w.checkErrs["b"] = cairn.ErrNotSupported
	_ = w.runAfter(time.Second)
	w.expect("p a@n1 b@n1", "a@n1")
	if err := w.fencer.CheckCanPublish(t.Context(), "a", "n1"); err != nil {
		t.Error(err)
	}
}

// Another controller finishes first, and Kubernetes creates objects with the same names.
func TestSuccessorsAreLeftAlone(t *testing.T) {
	for method, c := range map[string]struct{ state, fenced string }{
		http.MethodPatch:  {"p a@n1 b@n1", ""},
		http.MethodDelete: {"p a@n1 b@n1", "a@n1 b@n1"},
	} {
		w := newWorld(t, pod("p", "a", "b"))
		w.Admit(func(r *http.Request) bool {
			if r.Method == method {
				w.PutPod(pod("p", "a", "b"))
				w.Attach(plugin.Name, "a", "a", "n1")
				w.Attach(plugin.Name, "b", "b", "n1")
			}
			return true
		})
		_, _ = w.runAfter(0), w.runAfter(grace)
		w.expect(c.state, c.fenced)
	}
}

// Package fencing lets the pods of an unreachable Kubernetes node start elsewhere. It revokes the
// node's access to their volumes, and then deletes them.
package fencing

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/internal/kubeapi"
	"github.com/cairn-storage/cairn/rpc/csi/internal/plugin"
)

// Label marks a VolumeAttachment from the decision to fence it until its deletion.
const Label = plugin.Name + "/fenced"

// groupTimeout keeps a volume whose server does not respond from delaying the next run for long.
const groupTimeout = 30 * time.Second

// Storage revokes the access of nodes to volumes.
type Storage interface {
	// CheckCanFence returns cairn.ErrNotSupported if Fence would not keep the node out.
	CheckCanFence(ctx context.Context, volume, node string) error
	// Fence returns nil once the volume's server rejects the node.
	Fence(ctx context.Context, volume, node string) error
}

// Fencer fences unreachable nodes. Several may run for one cluster.
type Fencer struct {
	Kubernetes *kubeapi.Client
	Storage    Storage
	// After is how long a node must stay unreachable.
	After time.Duration
	Now   func() time.Time
	Log   *slog.Logger

	// unreachableSince holds this process's own observations. Kubernetes' timestamps would include
	// an outage of the control plane, after which nodes need time to report again.
	unreachableSince map[string]time.Time
}

// CheckCanPublish returns an error while a node's attachment is fenced. The attacher would otherwise
// notice that the node has lost its access, and restore it.
func (f *Fencer) CheckCanPublish(ctx context.Context, volume, node string) error {
	a, err := f.Kubernetes.Attachment(ctx, kubeapi.AttachmentName(plugin.Name, volume, node))
	switch {
	case err != nil && !errors.Is(err, cairn.ErrNotFound):
		return fmt.Errorf("node %s: cannot check whether it is fenced: %v: %w", node, err, cairn.ErrUnavailable)
	case isLabeled(a):
		return fmt.Errorf("node %s: was unreachable, and is fenced from volume %s until its pods are deleted: %w", node, volume, cairn.ErrUnavailable)
	}
	return nil
}

func isLabeled(a kubeapi.VolumeAttachment) bool { return a.Metadata.Labels[Label] != "" }

// Run observes the nodes once, and does what is due. Its error names the pods that must stay. It
// must not be called concurrently.
func (f *Fencer) Run(ctx context.Context) error {
	attachments, err := f.Kubernetes.Attachments(ctx)
	if err != nil {
		f.unreachableSince = nil
		return err
	}
	byNode := make(map[string][]kubeapi.VolumeAttachment)
	for _, a := range attachments {
		if a.Spec.Attacher == plugin.Name && a.Metadata.DeletionTimestamp == "" {
			byNode[a.Spec.NodeName] = append(byNode[a.Spec.NodeName], a)
		}
	}
	dead, observeErr := f.observeNodes(ctx, maps.Keys(byNode))
	return errors.Join(observeErr, forEach(slices.Sorted(maps.Keys(byNode)), func(node string) error {
		if !dead[node] && !slices.ContainsFunc(byNode[node], isLabeled) {
			return nil
		}
		if err := f.fenceNode(ctx, node, dead[node], byNode[node]); err != nil {
			return fmt.Errorf("node %s: %w", node, err)
		}
		return nil
	}))
}

// observeNodes returns the nodes that have been unreachable for long enough. A node that reports
// that it is not ready does not count, because its kubelet can still stop pods. A deleted node with
// attachments does: a cloud's controller deletes a node as soon as its machine is gone.
func (f *Fencer) observeNodes(ctx context.Context, attached iter.Seq[string]) (dead map[string]bool, _ error) {
	before, now := f.unreachableSince, f.Now()
	f.unreachableSince = make(map[string]time.Time)
	nodes, err := f.Kubernetes.Nodes(ctx)
	if err != nil {
		return nil, err
	}
	readiness, notReady := make(map[string]string), 0
	for name := range attached {
		readiness[name] = "Unknown"
	}
	for _, n := range nodes {
		readiness[n.Metadata.Name] = n.Readiness()
	}
	for _, status := range readiness {
		if status != "True" {
			notReady++
		}
	}
	if 2*notReady > len(readiness) {
		return nil, fmt.Errorf("%d of %d nodes are not ready, which suggests a fault of the control plane; no further node is fenced", notReady, len(readiness))
	}
	dead = make(map[string]bool)
	for name, status := range readiness {
		if status != "Unknown" {
			continue
		}
		since, ok := before[name]
		if !ok {
			since = now
		}
		f.unreachableSince[name], dead[name] = since, now.Sub(since) >= f.After
	}
	return dead, nil
}

func (f *Fencer) fenceNode(ctx context.Context, node string, isDead bool, attachments []kubeapi.VolumeAttachment) error {
	var volumes []volume
	for _, a := range attachments {
		pv, err := f.Kubernetes.PersistentVolume(ctx, a.Spec.Source.PersistentVolumeName)
		if errors.Is(err, cairn.ErrNotFound) {
			continue // Its pods then have an unknown claim, and stay.
		} else if err != nil {
			return err
		}
		volumes = append(volumes, volume{a, pv.Spec.CSI.VolumeHandle, pv.Spec.ClaimRef.Namespace + "/" + pv.Spec.ClaimRef.Name})
	}
	pods, err := f.Kubernetes.PodsOn(ctx, node)
	if err != nil {
		return err
	}
	return forEach(groupByUse(volumes, pods), func(g *group) error {
		// A fenced pod cannot continue, so the work is finished even if the node is back.
		if !isDead && !slices.ContainsFunc(g.volumes, func(v volume) bool { return isLabeled(v.attachment) }) {
			return nil
		}
		ctx, cancel := context.WithTimeout(ctx, groupTimeout)
		defer cancel()
		return f.fenceGroup(ctx, node, isDead, g)
	})
}

// fenceGroup completes each step for the whole group before the next. Any prefix can be repeated.
func (f *Fencer) fenceGroup(ctx context.Context, node string, isDead bool, g *group) error {
	obstacle := g.obstacle
	for _, v := range g.volumes {
		if obstacle != nil {
			break
		}
		if obstacle = f.Storage.CheckCanFence(ctx, v.id, node); obstacle != nil && !errors.Is(obstacle, cairn.ErrNotSupported) {
			return obstacle
		}
	}
	if obstacle != nil {
		// An earlier run may have started before the obstacle appeared.
		err := f.setLabels(ctx, g, nil)
		return errors.Join(fmt.Errorf("claim %s is not fenced, and its pods stay: %w", g.volumes[0].claim, obstacle), err)
	}
	if err := f.setLabels(ctx, g, new("true")); err != nil {
		return err
	}
	if err := forEach(g.volumes, func(v volume) error { return f.fenceVolume(ctx, node, v) }); err != nil {
		return err
	}
	mayLinger := false
	for _, pod := range g.pods {
		if err := f.Kubernetes.ForceDeletePod(ctx, pod); err != nil {
			return err
		}
		f.Log.Info("pod deleted after its volumes were fenced", "pod", podName(pod), "node", node)
		mayLinger = mayLinger || len(pod.Metadata.Finalizers) > 0
	}
	if mayLinger && isDead {
		return nil // While a pod exists, Kubernetes would attach its volumes again.
	}
	// Otherwise Kubernetes waits six minutes for the node to unmount the volumes.
	return forEach(g.volumes, func(v volume) error { return f.Kubernetes.DeleteAttachment(ctx, v.attachment) })
}

func (f *Fencer) setLabels(ctx context.Context, g *group, value *string) error {
	for _, v := range g.volumes {
		if isLabeled(v.attachment) != (value != nil) {
			if err := f.Kubernetes.LabelAttachment(ctx, v.attachment, Label, value); err != nil {
				return err
			}
		}
	}
	return nil
}

func (f *Fencer) fenceVolume(ctx context.Context, node string, v volume) error {
	// Another controller may have finished meanwhile, and the node may use the volume again.
	current, err := f.Kubernetes.Attachment(ctx, v.attachment.Metadata.Name)
	if err == nil && (current.Metadata.UID != v.attachment.Metadata.UID || !isLabeled(current)) {
		err = errors.New("its attachment has changed")
	}
	if err == nil {
		err = f.Storage.Fence(ctx, v.id, node)
	}
	if err != nil {
		return fmt.Errorf("fence claim %s: %w", v.claim, err)
	}
	return nil
}

// forEach runs do for all items concurrently, and joins the errors in the order of the items.
func forEach[T any](items []T, do func(T) error) error {
	errs := make([]error, len(items))
	var running sync.WaitGroup
	for i, item := range items {
		running.Go(func() { errs[i] = do(item) })
	}
	running.Wait()
	return errors.Join(errs...)
}

package kubeapi

import (
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/url"

	"github.com/cairn-storage/cairn"
)

const (
	attachmentsPath = "/apis/storage.k8s.io/v1/volumeattachments"
	pageSize        = "100"
)

// ObjectMeta holds the fields that all objects have.
type ObjectMeta struct {
	Name, Namespace, UID string
	Labels               map[string]string
	DeletionTimestamp    string
	Finalizers           []string
	OwnerReferences      []struct {
		Kind       string
		Controller bool
	}
}

// Node is a Kubernetes node.
type Node struct {
	Metadata ObjectMeta
	Status   struct {
		Conditions []struct{ Type, Status string }
	}
}

// Readiness returns "True", "False", "Unknown" if the kubelet has stopped reporting, or "".
func (n Node) Readiness() string {
	for _, condition := range n.Status.Conditions {
		if condition.Type == "Ready" {
			return condition.Status
		}
	}
	return ""
}

// Pod is a Kubernetes pod.
type Pod struct {
	Metadata ObjectMeta
	Spec     struct {
		// Volumes have the key "name", and one key for their source.
		Volumes     []map[string]json.RawMessage
		Tolerations []struct {
			Key, Effect       string
			TolerationSeconds *int64
		}
	}
	Status struct{ Phase string }
}

// PersistentVolume is a Kubernetes PersistentVolume.
type PersistentVolume struct {
	Spec struct {
		ClaimRef struct{ Namespace, Name string }
		CSI      struct{ VolumeHandle string }
	}
}

// VolumeAttachment is the request that a CSI driver gives a node access to a volume.
type VolumeAttachment struct {
	Metadata ObjectMeta
	Spec     struct {
		Attacher, NodeName string
		Source             struct{ PersistentVolumeName string }
	}
}

// AttachmentName returns the name that Kubernetes gives a VolumeAttachment.
func AttachmentName(driver, volumeHandle, node string) string {
	return fmt.Sprintf("csi-%x", sha256.Sum256([]byte(volumeHandle+driver+node)))
}

func list[T any](ctx context.Context, c *Client, path string, query url.Values) (items []T, _ error) {
	for query.Set("limit", pageSize); ; {
		var page struct {
			Metadata struct{ Continue string }
			Items    []T
		}
		if err := c.send(ctx, http.MethodGet, path+"?"+query.Encode(), nil, &page); err != nil {
			return nil, err
		}
		if items = append(items, page.Items...); page.Metadata.Continue == "" {
			return items, nil
		}
		query.Set("continue", page.Metadata.Continue)
	}
}

// Nodes returns all nodes.
func (c *Client) Nodes(ctx context.Context) ([]Node, error) {
	return list[Node](ctx, c, "/api/v1/nodes", url.Values{})
}

// PodsOn returns the pods of a node, from all namespaces.
func (c *Client) PodsOn(ctx context.Context, node string) ([]Pod, error) {
	return list[Pod](ctx, c, "/api/v1/pods", url.Values{"fieldSelector": {"spec.nodeName=" + node}})
}

// Attachments returns all VolumeAttachments.
func (c *Client) Attachments(ctx context.Context) ([]VolumeAttachment, error) {
	return list[VolumeAttachment](ctx, c, attachmentsPath, url.Values{})
}

// Attachment returns a VolumeAttachment.
func (c *Client) Attachment(ctx context.Context, name string) (a VolumeAttachment, err error) {
	err = c.send(ctx, http.MethodGet, attachmentsPath+"/"+url.PathEscape(name), nil, &a)
	return a, err
}

// PersistentVolume returns a PersistentVolume.
func (c *Client) PersistentVolume(ctx context.Context, name string) (v PersistentVolume, err error) {
	err = c.send(ctx, http.MethodGet, "/api/v1/persistentvolumes/"+url.PathEscape(name), nil, &v)
	return v, err
}

// LabelAttachment sets a label, or removes it if value is nil. It fails if the attachment has been
// replaced by another of the same name.
func (c *Client) LabelAttachment(ctx context.Context, a VolumeAttachment, label string, value *string) error {
	patch := map[string]any{"metadata": map[string]any{"uid": a.Metadata.UID, "labels": map[string]*string{label: value}}}
	return c.send(ctx, http.MethodPatch, attachmentsPath+"/"+url.PathEscape(a.Metadata.Name), patch, new(struct{}))
}

// DeleteAttachment requests the deletion of a VolumeAttachment.
func (c *Client) DeleteAttachment(ctx context.Context, a VolumeAttachment) error {
	return c.deleteNow(ctx, attachmentsPath, a.Metadata)
}

// ForceDeletePod deletes a pod without waiting until its kubelet has stopped it.
func (c *Client) ForceDeletePod(ctx context.Context, p Pod) error {
	return c.deleteNow(ctx, "/api/v1/namespaces/"+url.PathEscape(p.Metadata.Namespace)+"/pods", p.Metadata)
}

// deleteNow succeeds if the object is already gone. It never deletes a successor of the same name.
func (c *Client) deleteNow(ctx context.Context, collection string, object ObjectMeta) error {
	options := map[string]any{"gracePeriodSeconds": 0, "preconditions": map[string]string{"uid": object.UID}}
	err := c.send(ctx, http.MethodDelete, collection+"/"+url.PathEscape(object.Name), options, new(struct{}))
	if errors.Is(err, cairn.ErrNotFound) {
		return nil
	}
	return err
}

package cinder

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/rpc/openstack/internal/resource"
	"github.com/cairn-storage/cairn/rpc/openstack/internal/rest"
)

const novaVersionHeader = "X-Openstack-Nova-Api-Version"

func (c *Cloud) hasNova(r *rest.Request) bool { return c.Keystone != nil && r.Caller.ComputeURL != "" }

// instancesToNotify returns the instances that the volume is attached to or reserved for, or nil if
// the cloud has no Nova.
func (c *Cloud) instancesToNotify(r *rest.Request, v volumeState) (instances []string) {
	if !c.hasNova(r) {
		return nil
	}
	for _, a := range v.attachments {
		if resource.IsID(a.Instance) && !slices.Contains(instances, a.Instance) {
			instances = append(instances, a.Instance)
		}
	}
	return instances
}

// NotifyNova sends the event of a volume's extension or import to its instances. The error is
// cairn.ErrNotSupported if Nova has rejected the event. Members may read it, so it has no address.
func (c *Cloud) NotifyNova(ctx context.Context, change cairn.TaskKind, volume string, instances []string) error {
	event := map[cairn.TaskKind]struct{ name, version string }{
		cairn.TaskExtend: {"volume-extended", "2.51"},
		cairn.TaskImport: {"volume-reimaged", "2.93"},
	}[change]
	var events []rest.Object
	for _, instance := range instances {
		events = append(events, rest.Object{"name": event.name, "server_uuid": instance, "tag": volume})
	}
	status, err := c.postEvents(ctx, event.version, events)
	switch status {
	case http.StatusOK:
		return nil
	// Nova answers 207 if it has rejected some of the events.
	case http.StatusMultiStatus, http.StatusBadRequest, http.StatusForbidden, http.StatusNotFound, http.StatusNotAcceptable:
		return fmt.Errorf("event %s: Nova did not accept it (status %d), so the instance does not know the change: %w", event.name, status, cairn.ErrNotSupported)
	}
	c.Logger.Warn("openstack event was not delivered to Nova", "event", event.name, "volume", volume, "status", status, "error", err)
	return fmt.Errorf("event %s: Nova is not reachable, so the instance does not know the change yet", event.name)
}

func (c *Cloud) postEvents(ctx context.Context, version string, events []rest.Object) (status int, _ error) {
	url, err := c.Account.Endpoint(ctx, "compute")
	if url == "" {
		return 0, cmp.Or(err, errors.New("catalog: has no compute service in this region"))
	}
	body, _ := json.Marshal(rest.Object{"events": events}) // Strings always encode.
	return c.Keystone.PostAsService(ctx, strings.TrimSuffix(url, "/")+"/os-server-external-events", http.Header{novaVersionHeader: {version}}, body)
}

// checkMayDetach lets only Nova disconnect an attachment that an instance uses. The guest would
// lose its unwritten data, and its host would keep a dead device (CVE-2023-2088).
func (c *Cloud) checkMayDetach(r *rest.Request, a attachment) error {
	if !c.hasNova(r) || a.Host == "" || !resource.IsID(a.Instance) {
		return nil
	}
	if isFromService, err := c.Keystone.IsFromService(r); isFromService || err != nil {
		return err
	}
	switch isUsed, err := c.isUsedByNova(r, a); {
	case err != nil:
		c.Logger.Warn("openstack attachment was not checked with Nova", "attachment", a.id, "error", err)
		return rest.Errorf(http.StatusServiceUnavailable, "attachment %s: Nova did not report whether instance %s uses it; try again, or ask an administrator for os-force_detach", a.id, a.Instance)
	case isUsed:
		return rest.Conflict("attachment %s: instance %s uses it; detach the volume through Nova, which must have send_service_user_token enabled", a.id, a.Instance)
	}
	return nil
}

func (c *Cloud) isUsedByNova(r *rest.Request, a attachment) (bool, error) {
	url := strings.TrimSuffix(r.Caller.ComputeURL, "/") + "/servers/" + a.Instance + "/os-volume_attachments/" + a.volume
	// Microversion 2.89 adds the attachment's ID, but reports a disk that has none as not found.
	status, body, err := c.Keystone.GetOnBehalf(r, url, http.Header{novaVersionHeader: {"2.89"}})
	if status == http.StatusNotAcceptable || status == http.StatusNotFound && a.Legacy {
		status, body, err = c.Keystone.GetOnBehalf(r, url, http.Header{})
	}
	switch {
	case err != nil || status == http.StatusNotFound:
		return false, err
	case status != http.StatusOK:
		return false, fmt.Errorf("%s: status %d", url, status)
	}
	var reply struct {
		Disk struct {
			Attachment string `json:"attachment_id"`
		} `json:"volumeAttachment"`
	}
	if err := json.Unmarshal(body, &reply); err != nil {
		return false, fmt.Errorf("%s: %w", url, err)
	}
	return reply.Disk.Attachment == "" || reply.Disk.Attachment == a.id, nil
}

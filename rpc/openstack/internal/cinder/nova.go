package cinder

import (
	"encoding/json"
	"net/http"
	"slices"
	"strings"

	"github.com/cairn-storage/cairn/rpc/openstack/internal/resource"
	"github.com/cairn-storage/cairn/rpc/openstack/internal/rest"
)

// novaEvent is an external event of Nova's API, with the microversion that introduced it.
type novaEvent struct{ name, version string }

// instancesToNotify returns the instances that the volume is attached to or reserved for, or nil if
// the cloud has no Nova.
func (c *Cloud) instancesToNotify(r *rest.Request, v volumeState) (instances []string) {
	if c.PostAsService == nil || r.Caller.ComputeURL == "" {
		return nil
	}
	for _, a := range v.attachments {
		if resource.IsID(a.Instance) && !slices.Contains(instances, a.Instance) {
			instances = append(instances, a.Instance)
		}
	}
	return instances
}

// notifyNova sends an event about the volume to its instances. A failure becomes a user message.
func (c *Cloud) notifyNova(r *rest.Request, v volumeState, event novaEvent) {
	var events []rest.Object
	for _, instance := range c.instancesToNotify(r, v) {
		events = append(events, rest.Object{"name": event.name, "server_uuid": instance, "tag": v.GetId()})
	}
	if len(events) == 0 {
		return
	}
	body, _ := json.Marshal(rest.Object{"events": events}) // Strings always encode.
	url := strings.TrimSuffix(r.Caller.ComputeURL, "/") + "/os-server-external-events"
	status, err := c.PostAsService(r.Context(), url, http.Header{"X-Openstack-Nova-Api-Version": {event.version}}, body)
	// Nova answers 207 if it has rejected some of the events.
	if err == nil && status == http.StatusOK {
		return
	}
	c.Logger.Warn("openstack event was not delivered to Nova", "event", event.name, "volume", v.GetId(), "status", status, "error", err)
	if err := resource.ReportNotice(r, v.Share, "event "+event.name+": Nova did not accept it, so the instance does not know the change"); err != nil {
		c.Logger.Warn("openstack message was not stored", "volume", v.GetId(), "error", err)
	}
}

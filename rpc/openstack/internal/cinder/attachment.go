package cinder

import (
	"cmp"
	"encoding/json"
	"errors"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/rpc/client"
	"github.com/cairn-storage/cairn/rpc/openstack/internal/resource"
	"github.com/cairn-storage/cairn/rpc/openstack/internal/rest"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// Cinder attaches a volume to an instance, and Cairn to a host. Each of Cinder's attachments is
// therefore a document that reserves the volume, and instances on a host share Cairn's attachment.
// Only Cairn's attachment grants access, and Cairn alone decides which hosts may have one.
//
// A document names its host before that host gets access, and is deleted only after the host has
// lost it. A node that fails in between leaves a document that the client can update or delete
// again. A host that no document names is presented as an attachment too, so no access is hidden.
const attachmentDocuments resource.Documents[attachmentRecord] = resource.AttachmentKind

type attachmentDocument = resource.Document[attachmentRecord]

// The statuses of an attachment, in order.
const (
	attachmentReserved  = "reserved"
	attachmentAttaching = "attaching"
	attachmentAttached  = "attached"
	attachmentDetaching = "detaching"
)

type attachmentRecord struct {
	Status     string    `json:"status"`
	Instance   string    `json:"instance,omitempty"`
	Mode       string    `json:"mode"` // rw or ro
	Host       string    `json:"host,omitempty"`
	Device     string    `json:"device,omitempty"`
	AttachedAt rest.Time `json:"attached_at,omitempty"`
	// Legacy is true if a volume action, such as os-reserve, created the attachment.
	Legacy bool `json:"legacy,omitempty"`
	// HostName is what os-attach has named. Unlike Host, it is only displayed.
	HostName string `json:"host_name,omitempty"`
	// Paths is that of the request with which the host was attached.
	Paths string `json:"paths,omitempty"`
}

// attachment is a document, or a host that was attached through Cairn's API.
type attachment struct {
	attachmentRecord
	id, volume  string
	createdAt   rest.Time
	hasDocument bool
}

func attachmentOf(d attachmentDocument) attachment {
	return attachment{d.Value, d.GetId(), d.GetOwner(), rest.TimeOf(d.GetCreatedAt()), true}
}

func newVolumeState(volume *pb.Share, docs []attachmentDocument) volumeState {
	v := volumeState{Share: volume}
	for _, d := range docs {
		v.attachments = append(v.attachments, attachmentOf(d))
	}
	for _, rule := range volume.GetAttachments() {
		if len(v.attachmentsOn(rule.GetWho())) > 0 {
			continue
		}
		if status := transferStatus(rule.GetWho()); status != "" {
			v.transfer = status
			continue
		}
		a := attachment{id: rule.GetId(), volume: volume.GetId(), createdAt: rest.TimeOf(rule.GetCreatedAt())}
		a.attachmentRecord = attachmentRecord{Status: attachmentAttached, Mode: rule.GetLevel(), Host: rule.GetWho(), AttachedAt: a.createdAt}
		if cairn.RuleState(rule.GetState()).Denied() {
			a.Status = attachmentDetaching
		}
		v.attachments = append(v.attachments, a)
	}
	return v
}

func (v volumeState) attachmentsWhere(match func(attachment) bool) []attachment {
	return slices.DeleteFunc(slices.Clone(v.attachments), func(a attachment) bool { return !match(a) })
}

func (v volumeState) attachmentsOn(host string) []attachment {
	return v.attachmentsWhere(func(a attachment) bool { return a.Host == host })
}

// ruleOf returns Cairn's attachment of a host, or nil.
func (v volumeState) ruleOf(host string) *pb.AccessRule {
	for _, rule := range v.GetAttachments() {
		if rule.GetWho() == host {
			return rule
		}
	}
	return nil
}

// reserve creates an attachment without a host.
func (v volumeState) reserve(r *rest.Request, record attachmentRecord) (attachment, error) {
	if err := v.checkStatus("attaching it", "available", "reserved", "attaching", "in-use"); err != nil {
		return attachment{}, err
	}
	if record.Status, record.Mode = attachmentReserved, cmp.Or(record.Mode, string(cairn.AccessRW)); v.GetReadOnly() {
		record.Mode = string(cairn.AccessRO)
	}
	doc, err := v.putReservation(r, &pb.Document{Owner: v.GetId(), Project: v.GetProject(), ReservedFor: &record.Instance}, record)
	return attachmentOf(doc), err
}

// update changes the document of an attachment that is not being deleted.
func (a *attachment) update(r *rest.Request, change func(*attachmentRecord) error) error {
	if !a.hasDocument {
		return rest.BadRequest("attachment %s: was created through Cairn's API, and can only be deleted", a.id)
	}
	doc, err := attachmentDocuments.Update(r, a.id, func(d *attachmentDocument) error {
		if d.Value.Status == attachmentDetaching {
			return rest.BadRequest("attachment %s: is being deleted; repeat the deletion, and create another one", a.id)
		}
		err := change(&d.Value)
		d.ReservedFor = new(d.Value.Instance)
		return err
	})
	if err == nil {
		*a = attachmentOf(doc)
	}
	return err
}

func (record *attachmentRecord) markAttached() error {
	record.Status, record.AttachedAt = attachmentAttached, cmp.Or(record.AttachedAt, rest.NewTime(time.Now()))
	return nil
}

// connector describes a host, as os-brick does.
type connector struct {
	nvmeProperties
	Host       string `json:"host"`
	Initiator  string `json:"initiator"`
	Mountpoint string `json:"mountpoint"`
	// WWPNs is decoded only for Fibre Channel, so that no value is an error for other volumes.
	WWPNs *json.RawMessage `json:"wwpns"`
}

// initiatorFor returns the name by which the volume's protocol knows the host.
func (c connector) initiatorFor(r *rest.Request, id string) (string, error) {
	volume, err := findVolume(r, id)
	if err != nil || !cairn.Protocol(volume.GetProtocol()).Traits().PortNames {
		return c.Initiator, err
	}
	var ports []string
	if c.WWPNs == nil || json.Unmarshal(*c.WWPNs, &ports) != nil || len(ports) == 0 {
		return "", rest.BadRequest("connector: want a list in wwpns, because volume %s is served over Fibre Channel", id)
	}
	return strings.Join(ports, ","), nil
}

// hostName returns the name of the host in Cairn, which allows fewer characters.
func (c connector) hostName() string {
	return strings.Map(func(r rune) rune {
		if r == '.' || r == '_' || '0' <= r && r <= '9' || 'a' <= r && r <= 'z' || 'A' <= r && r <= 'Z' {
			return r
		}
		return '-'
	}, cmp.Or(c.Host, c.Initiator))
}

func (c connector) check() error {
	if len(c.Mountpoint) > maxLabelLength {
		return rest.BadRequest("mountpoint: want at most %d characters", maxLabelLength)
	}
	return cairn.CheckName("connector host", c.hostName())
}

// connect gives a host access, and returns its connection when the server accepts it.
func (a *attachment) connect(r *rest.Request, c connector) (*pb.Connection, error) {
	if err := c.check(); err != nil {
		return nil, err
	}
	initiator, err := c.initiatorFor(r, a.volume)
	if err != nil {
		return nil, err
	}
	before, host := a.attachmentRecord, c.hostName()
	request := &pb.AttachVolumeRequest{Volume: a.volume, Host: host, Initiator: initiator}
	if err := c.describeHost(r, request); err != nil {
		return nil, err
	}
	err = a.update(r, func(record *attachmentRecord) error {
		if record.Host != "" && record.Host != host {
			return rest.BadRequest("attachment %s: is connected to another host; create another attachment for this one", a.id)
		}
		record.Paths = request.GetPaths()
		if record.Host, record.Device = host, cmp.Or(c.Mountpoint, record.Device); record.Status == attachmentReserved {
			record.Status = attachmentAttaching
		}
		return nil
	})
	if err != nil {
		return nil, err
	}
	if err = a.waitUntilHostIsShareable(r); err == nil {
		request.Level, request.Consumer = a.Mode, a.Instance
		_, err = r.Volumes.AttachVolume(r.Context(), request)
	}
	if err != nil {
		// Only a rejection proves that the host has no access.
		if rest.StatusOf(err) < http.StatusInternalServerError {
			// If this fails too, the attachment stays "attaching" until the client deletes it.
			_ = a.update(r, func(record *attachmentRecord) error { *record = before; return nil })
		}
		return nil, err
	}
	return a.waitUntilConnected(r)
}

// waitUntilHostIsShareable waits for the deletion of other attachments on the same host, which may
// be about to detach it. Both connect and remove write their document before they read the others,
// so at least one of two concurrent requests sees the other.
func (a *attachment) waitUntilHostIsShareable(r *rest.Request) error {
	return pollVolume(r, a.volume, func(v volumeState) (pending, _ error) {
		rule := v.ruleOf(a.Host)
		for _, other := range v.attachmentsOn(a.Host) {
			switch {
			case other.id == a.id:
			case other.Status == attachmentDetaching:
				return rest.Conflict("attachment %s: is still being deleted on the same host; delete it again", other.id), nil
			case other.Mode != a.Mode:
				return nil, rest.BadRequest("attachment %s: has the mode %.2s on the same host, and a host has only one mode", other.id, other.Mode)
			}
		}
		if cairn.RuleState(rule.GetState()).Denied() {
			return rest.Conflict("volume %s: is still being detached from this host; try again", a.volume), nil
		}
		return nil, nil
	})
}

func (a *attachment) waitUntilConnected(r *rest.Request) (connection *pb.Connection, _ error) {
	err := pollVolume(r, a.volume, func(v volumeState) (pending, err error) {
		isCurrent := func(other attachment) bool { return other.id == a.id && other.Status != attachmentDetaching }
		if !slices.ContainsFunc(v.attachments, isCurrent) {
			// The deletion may have finished before the host got access.
			return nil, firstError(a.releaseHost(r), rest.Conflict("attachment %s: was deleted in the meantime", a.id))
		}
		if cairn.RuleState(v.ruleOf(a.Host).GetState()) == cairn.RuleActive {
			connections, err := listConnections(r, v.Share)
			if connection = connections[a.Host]; err != nil || connection != nil {
				return nil, err
			}
		}
		return rest.Errorf(http.StatusGatewayTimeout, "volume %s: its node has not granted access yet; repeat the request, or delete the attachment", a.volume), nil
	})
	return connection, err
}

// listConnections returns the connections of a volume by host. Readers get none.
func listConnections(r *rest.Request, volume *pb.Share) (map[string]*pb.Connection, error) {
	t, err := typeOfVolume(r, volume)
	if err != nil {
		return nil, err
	}
	response, err := r.Volumes.ListAttachments(r.Context(), &pb.ListAttachmentsRequest{Volume: volume.GetId()})
	connections, limits := map[string]*pb.Connection{}, hostQoS(t)
	for _, a := range response.GetAttachments() {
		if connections[a.GetHost()] = a.GetConnection(); a.GetConnection().GetData() != nil && len(limits) > 0 {
			a.Connection.Data.QosSpecs = limits // Hosts enforce more kinds of limits than Cairn knows.
		}
	}
	return connections, err
}

// remove deletes an attachment. It returns when the host is locked out, unless another attachment
// still needs the host.
func (a *attachment) remove(r *rest.Request) error {
	if !a.hasDocument {
		return a.releaseHost(r)
	}
	doc, err := attachmentDocuments.Update(r, a.id, func(d *attachmentDocument) error {
		d.Value.Status = attachmentDetaching
		return nil
	})
	if err == nil {
		*a = attachmentOf(doc)
		err = a.releaseHost(r)
	}
	if err == nil {
		err = attachmentDocuments.Delete(r, a.id)
	}
	if errors.Is(err, cairn.ErrNotFound) {
		return nil // A concurrent request has deleted the attachment or its volume.
	}
	return err
}

// releaseHost detaches the attachment's host and waits for that, unless another one needs the host.
func (a *attachment) releaseHost(r *rest.Request) error {
	if a.Host == "" {
		return nil
	}
	return pollVolume(r, a.volume, func(v volumeState) (pending, _ error) {
		needsHost := func(other attachment) bool {
			return other.id != a.id && other.hasDocument && other.Status != attachmentDetaching
		}
		switch rule := v.ruleOf(a.Host); {
		case rule == nil && !client.HasFencedHosts(v.Share):
			return nil, nil
		case cairn.RuleState(rule.GetState()).Denied():
		case slices.ContainsFunc(v.attachmentsOn(a.Host), needsHost):
			return nil, nil
		default:
			if _, err := r.Volumes.DetachVolume(r.Context(), &pb.DetachVolumeRequest{Volume: a.volume, Host: a.Host}); err != nil && !errors.Is(err, cairn.ErrNotFound) {
				return nil, err
			}
			if rule == nil { // A fenced host is locked out already.
				return nil, nil
			}
		}
		return rest.Errorf(http.StatusGatewayTimeout, "volume %s: its node has not confirmed that the host is locked out; repeat the request", a.volume), nil
	})
}

// pollVolume calls step with the current state of a volume until step fails or reports nothing
// pending. After a timeout, it returns what is still pending. It cannot await a task instead,
// because concurrent requests for one host share their outcome. Nova repeats a request after 504,
// but not after 503.
func pollVolume(r *rest.Request, id string, step func(volumeState) (pending, err error)) error {
	const timeout, minDelay, maxDelay = 20 * time.Second, 10 * time.Millisecond, 250 * time.Millisecond
	deadline := time.After(timeout)
	for delay := minDelay; ; delay = min(2*delay, maxDelay) {
		v, err := findVolumeState(r, id)
		if err != nil {
			return err
		}
		pending, err := step(v)
		if err != nil || pending == nil {
			return err
		}
		select {
		case <-r.Context().Done():
			return pending
		case <-deadline:
			return pending
		case <-time.After(delay):
		}
	}
}

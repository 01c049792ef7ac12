package server

import (
	"cmp"
	"context"
	"fmt"
	"iter"
	"slices"
	"strings"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	"github.com/cairn-storage/cairn/internal/namelist"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// volumeService manages volume attachments, which are stored as access rules of kind "host".
type volumeService struct {
	pb.UnimplementedVolumeServiceServer
	*Server
}

func (s *Server) attachmentSecret(id cairn.RuleID) (string, cairn.Secret) {
	return cairn.AttachmentSecret(s.cfg.AttachmentKey, id)
}

// qualifyVolumeName adds "volume/" to a name without a prefix.
func qualifyVolumeName(text string) string {
	if !strings.Contains(text, "/") && !isID(text) && text != "" {
		return string(cairn.KindVolume) + "/" + text
	}
	return text
}

// findVolume finds a volume by name or ID. The name needs no "volume/" prefix.
func (c *caller) findVolume(v *fsm.View, text, project string) (*cairn.Share, error) {
	share, err := c.findShare(v, qualifyVolumeName(text), project)
	if err == nil && !share.IsVolume() {
		return nil, fmt.Errorf("%s: is not a volume: %w", share.Ref(), cairn.ErrInvalid)
	}
	return share, err
}

// AttachVolume gives a host access to a volume.
func (s *volumeService) AttachVolume(ctx context.Context, req *pb.AttachVolumeRequest) (*pb.AttachVolumeResponse, error) {
	rule := cairn.AccessRule{
		ID: cairn.RuleID(newID()), Kind: cairn.AccessHost, Who: req.GetHost(), Level: cairn.AccessLevel(cmp.Or(req.GetLevel(), string(cairn.AccessRW))), Consumer: req.GetConsumer(),
	}
	if err := cairn.CheckName("host", rule.Who); err != nil {
		return nil, err
	}
	if rule.Level != cairn.AccessRW && rule.Level != cairn.AccessRO {
		return nil, fmt.Errorf("access level %s: want rw or ro: %w", quoteTruncated(req.GetLevel()), cairn.ErrInvalid)
	}
	_, rule.Secret = s.attachmentSecret(rule.ID)
	out, err := s.commitMutation(ctx, change{
		mutation: req.GetMutation(),
		build: func(v *fsm.View) (fsm.Command, error) {
			volume, err := callerOf(ctx).findVolume(v, req.GetVolume(), req.GetProject())
			if err != nil {
				return nil, err
			}
			rule.Share = volume.ID
			if (req.GetIncoming() || req.GetTakeOver() != "") && v.CommandVersion() < fsm.IncomingHostsVersion {
				return nil, fmt.Errorf("%s: can have an incoming host when every node is upgraded: %w", volume.Ref(), cairn.ErrPrecondition)
			}
			if id := req.GetTakeOver(); id != "" {
				if !isID(id) {
					return nil, fmt.Errorf("take_over %s: want the ID of an attachment: %w", quoteTruncated(id), cairn.ErrInvalid)
				}
				rule = cairn.AccessRule{ID: cairn.RuleID(id), Share: volume.ID, Kind: cairn.AccessHost, Who: rule.Who}
				return &fsm.AllowAccess{Rule: rule, IsTakeover: true}, nil
			}
			if v.CommandVersion() >= fsm.IncomingHostsVersion {
				rule.Machine = req.GetMachine()
			}
			if req.GetIncoming() {
				rule.IncomingOrder = 1 // The state machine assigns the position.
			}
			if req.GetReattach() {
				fenced, err := s.findFencedRule(v, volume, rule.Who)
				if err != nil {
					return nil, err
				}
				rule = fenced
				return &fsm.AllowAccess{Rule: rule, IsReattach: true}, nil
			}
			// Store the initiator name only if the volume's protocol uses one.
			if rule.Initiator = ""; volume.Protocol.Traits().Initiators {
				rule.Initiator = req.GetInitiator()
			}
			rule.ReplaysWrites = req.GetReplaysWrites() && v.CommandVersion() >= fsm.MirrorsVersion
			err = describeMultipathHost(v, volume, req, &rule)
			return &fsm.AllowAccess{Rule: rule}, err
		},
		replay: func(string) fsm.Command { return &fsm.AllowAccess{Rule: rule} },
	})
	if err != nil {
		return nil, err
	}
	row, err := s.committedAttachment(out, &rule)
	if err != nil {
		return nil, err
	}
	attachment, err := s.attachmentPB(out.view, row, !out.isDryRun)
	if err != nil {
		return nil, err
	}
	response := &pb.AttachVolumeResponse{Attachment: attachment, Event: out.view.LastEvent(), Task: out.taskPB()}
	v, err := s.viewWithChange(ctx, out)
	if err != nil {
		return nil, err
	}
	if address := v.ServiceAddress(row.Share); address.IsValid() {
		response.ServiceAddress = address.String()
	}
	response.Notes = s.attachmentAddressNotes(v, row)
	return response, nil
}

// committedAttachment returns the row that a request has written, or in a dry run the requested one.
func (s *Server) committedAttachment(out outcome, requested *cairn.AccessRule) (*cairn.AccessRule, error) {
	switch row := out.view.Rule(cairn.RuleID(out.id)); {
	case row != nil:
		return row, nil
	case !out.isDryRun:
		return nil, objectDeletedError(cairn.KindRule, out.id)
	}
	requested.CreatedAt = s.nowNanos()
	return requested, nil
}

// DetachVolume revokes a host's access to a volume.
func (s *volumeService) DetachVolume(ctx context.Context, req *pb.DetachVolumeRequest) (*pb.DetachVolumeResponse, error) {
	var found *cairn.AccessRule
	out, err := s.commitMutation(ctx, change{
		mutation: req.GetMutation(),
		build: func(v *fsm.View) (fsm.Command, error) {
			volume, err := callerOf(ctx).findVolume(v, req.GetVolume(), req.GetProject())
			if err != nil {
				return nil, err
			}
			if fenced, err := s.findFencedRule(v, volume, req.GetHost()); err == nil {
				found = &fenced
				return &fsm.DenyAccess{Rule: found.ID, FencedFrom: volume.ID}, nil
			}
			if found, err = findAttachment(volume.Ref(), v.RulesOf(volume.ID, ""), req.GetHost()); err != nil {
				return nil, err
			}
			if found.IsOfOtherMachine(req.GetMachine()) {
				return nil, fmt.Errorf("%s: is attached to another machine with the name %s: %w", volume.Ref(), found.Who, cairn.ErrNotFound)
			}
			return &fsm.DenyAccess{Rule: found.ID}, nil
		},
		replay: func(id string) fsm.Command { return &fsm.DenyAccess{Rule: cairn.RuleID(id)} },
	})
	if err != nil {
		return nil, err
	}
	response := &pb.DetachVolumeResponse{Id: out.id, Host: req.GetHost(), Event: out.view.LastEvent(), Task: out.taskPB()}
	if found != nil {
		response.Host = found.Who
	}
	return response, nil
}

// findAttachment finds a host among the attachments of a volume or snapshot. An empty host selects
// the only attachment.
func findAttachment(owner cairn.Ref, rules iter.Seq[*cairn.AccessRule], host string) (*cairn.AccessRule, error) {
	all := slices.Collect(rules)
	var hosts []string
	for _, rule := range all {
		if rule.Who == host || host == "" && len(all) == 1 {
			return rule, nil
		}
		hosts = append(hosts, rule.Who)
	}
	switch {
	case len(all) == 0:
		return nil, fmt.Errorf("%s: is not attached to any host: %w", owner, cairn.ErrNotFound)
	case host == "":
		return nil, fmt.Errorf("%s: is attached to %d hosts; name one of them: %s: %w", owner, len(all), namelist.Join(hosts), cairn.ErrInvalid)
	}
	return nil, fmt.Errorf("%s: is not attached to host %s; it is attached to %s: %w", owner, quoteTruncated(host), namelist.Join(hosts), cairn.ErrNotFound)
}

// ListAttachments returns a volume's attachments. Readers do not receive the connection secrets.
func (s *volumeService) ListAttachments(ctx context.Context, req *pb.ListAttachmentsRequest) (*pb.ListAttachmentsResponse, error) {
	v, err := s.viewForRead(ctx, req.GetRead())
	if err != nil {
		return nil, err
	}
	caller := callerOf(ctx)
	volume, err := caller.findVolume(v, req.GetVolume(), req.GetProject())
	if err != nil {
		return nil, err
	}
	all, err := s.attachmentsPB(v, caller, volume, "")
	if err != nil {
		return nil, err
	}
	return &pb.ListAttachmentsResponse{Attachments: all, Fenced: fencedHostsPB(volume)}, nil
}

// attachmentsPB lists the attachments of a volume, or of its snapshot if that is not "".
func (s *Server) attachmentsPB(v *fsm.View, caller *caller, volume *cairn.Share, snapshot cairn.SnapshotID) (all []*pb.Attachment, _ error) {
	for rule := range v.RulesOf(volume.ID, snapshot) {
		attachment, err := s.attachmentPB(v, rule, roleRank[caller.rights.roleIn(volume.Project)] >= roleRank[cairn.UserMember])
		if err != nil {
			return nil, err
		}
		all = append(all, attachment)
	}
	slices.SortFunc(all, func(a, b *pb.Attachment) int { return cmp.Compare(a.GetHost(), b.GetHost()) })
	return all, nil
}

func (s *Server) attachmentPB(v *fsm.View, rule *cairn.AccessRule, withSecret bool) (_ *pb.Attachment, err error) {
	response := &pb.Attachment{
		Id: string(rule.ID), Volume: string(rule.Share), Host: rule.Who, Level: string(rule.Level), State: string(rule.State), CreatedAt: formatTimestamp(rule.CreatedAt),
		Initiator: rule.Initiator, Consumer: rule.Consumer, Snapshot: string(rule.Snapshot), Incoming: rule.IsIncoming(), Address: rule.Network,
	}
	if withSecret && (rule.Snapshot == "" || isSnapshotExported(v, rule)) {
		key, _ := s.attachmentSecret(rule.ID)
		if c := newConnection(rule, key, v.Replica(v.Share(rule.Share).Active)); c != nil && !c.awaitsAssignedAddress(v) {
			c.addPaths(v)
			if response.Urls, response.Connection, err = c.render(v.Share(rule.Share).Protocol); err != nil {
				return nil, err
			}
			response.SectorSize = v.Share(rule.Share).SectorSize
			response.Connection.Data.QosSpecs = qosSpecs(v.Type(v.Share(rule.Share).Type))
		}
	}
	return response, nil
}

func isSnapshotExported(v *fsm.View, rule *cairn.AccessRule) bool {
	instance := v.Instance(rule.Snapshot, v.Share(rule.Share).Active)
	return instance != nil && len(instance.Locations) > 0
}

// explainAttachments adds to an explanation which hosts a volume is attached to, and why other
// hosts cannot attach it.
func (q *explainer) explainAttachments(f *facts, s *cairn.Share) {
	if !s.IsVolume() {
		return
	}
	rules := slices.Collect(q.view.RulesOf(s.ID, ""))
	for _, rule := range rules {
		f.addLine("attachment", "host %s, %s, %s, created %s ago", rule.Who, rule.Level, rule.State, q.formatAge(rule.CreatedAt))
		if rule.IsIncoming() && !rule.State.Denied() {
			f.addLine("incoming", "host %s has not written yet, and its first write detaches earlier hosts; if a migration to it has failed: cairn volume detach %s --host %s --project %s", rule.Who, s.Name, rule.Who, s.Project)
		}
	}
	for rule := range q.view.AllRulesOf(s.ID) {
		if snap := q.view.Snapshot(rule.Snapshot); snap != nil {
			f.addLine("snapshot", "%s is attached to host %s, %s, created %s ago", snap.Name, rule.Who, rule.State, q.formatAge(rule.CreatedAt))
		}
	}
	q.explainFencedHosts(f, s)
	q.explainRestrictions(f, s)
	kind := q.view.Type(s.Type)
	switch {
	case s.Status != cairn.StatusAvailable, s.IsIncomplete(), len(s.FencedHosts) > 0:
	case len(rules) == 0 && len(q.hostsDetachedByFailover(s)) > 0:
		cause := "a failover detached host %s, and the new active replica may lack the last writes"
		if q.view.MirrorSet(s.ID) != nil {
			cause = "host %s was detached, because the volume may have lost writes in a power loss or a forced promotion"
		}
		for _, host := range q.hostsDetachedByFailover(s) {
			f.addLine("attachment", cause+"; check the file systems after: cairn volume attach %s --host %s --project %s", host, s.Name, host, s.Project)
		}
	case len(rules) == 0 && len(q.view.ReservationsOf(s.ID)) > 0:
	case len(rules) == 0:
		f.addLine("attachment", "none; to attach it: cairn volume attach %s --project %s", s.Name, s.Project)
	case kind != nil && !kind.MultiAttach() && !rules[0].State.Denied() && !slices.ContainsFunc(rules, (*cairn.AccessRule).IsIncoming):
		f.addLine("other hosts", "are rejected, because type %s allows one host at a time; to detach this one: cairn volume detach %s --host %s --project %s", kind.Name, s.Name, rules[0].Who, s.Project)
	}
	if active := q.view.Replica(s.Active); active != nil && s.Status == cairn.StatusAvailable && len(activeExportLocations(active)) == 0 {
		f.addLine("not served", "node %s has not reported an address for hosts", nodeName(q.view, active.Node))
	}
}

// explainRestrictions adds what limits the use of a volume, and how to end each limit.
func (q *explainer) explainRestrictions(f *facts, s *cairn.Share) {
	for _, d := range q.view.ReservationsOf(s.ID) {
		f.addLine("reserved", "for %s by a %s, %s ago; if that machine no longer exists: cairn volume release %s %s --project %s",
			cmp.Or(*d.ReservedFor, "a host"), d.Kind, q.formatAge(d.CreatedAt), s.Name, d.ID, s.Project)
	}
	if hosts := q.view.PinningHosts(s); len(hosts) > 0 {
		f.addLine("pinned", "to its node until these hosts, which were attached without a service address, are detached: %s", namelist.Join(hosts))
	}
	if hosts := q.view.ClientsNeedingAddress(s); len(hosts) > 0 && s.Protocol.Traits().AddressCapability != "" && q.view.CanGetAddress(s) {
		f.addLine("address", "none, so host %s loses the disk if its node fails; see: cairn volume set-address --help", namelist.Join(hosts))
	}
	if s.ReadOnly {
		f.addLine("read-only", "to let hosts attach it for writing: cairn volume set %s --read-only=false --project %s", s.Name, s.Project)
	}
	if s.IsIncomplete() {
		f.addLine("incomplete", "it cannot be attached or copied; to use the data as it is: cairn volume set %s --accept-data --project %s", s.Name, s.Project)
	}
	if snap := q.view.SnapshotBeforeIncomplete(s); snap != nil {
		f.addLine("undo", "to return to the data from before the restore: cairn volume revert %s %s --project %s", s.Name, snap.Name, s.Project)
	}
}

// hostsDetachedByFailover lists the hosts that a failover detached from the volume. The list is
// empty if the volume has been attached again. It is built from the event log, so it is also empty
// once those events expire.
func (q *explainer) hostsDetachedByFailover(s *cairn.Share) (hosts []string) {
	for e := range q.view.EventsOf(s.Project, 0) {
		switch {
		case e.Ref.ID != string(s.ID):
		case e.Kind == "access.allowed":
			hosts = nil
		case e.Kind == "access.ended" && len(e.Args) > 0 && !slices.Contains(hosts, e.Args[0]):
			hosts = append(hosts, e.Args[0])
		}
	}
	return hosts
}

// describeAttachedHosts returns a clause such as ", attached to web1" for a volume's summary.
func (q *explainer) describeAttachedHosts(s *cairn.Share) string {
	if !s.IsVolume() {
		return ""
	}
	var hosts []string
	for rule := range q.view.RulesOf(s.ID, "") {
		hosts = append(hosts, rule.Who)
	}
	if ended := q.hostsDetachedByFailover(s); len(hosts) == 0 && len(ended) > 0 {
		if q.view.MirrorSet(s.ID) != nil {
			return ", not attached since a possible loss of writes detached it from " + namelist.Join(ended)
		}
		return ", not attached since a failover detached it from " + namelist.Join(ended)
	}
	if len(hosts) == 0 {
		return ", not attached"
	}
	return ", attached to " + namelist.Join(hosts)
}

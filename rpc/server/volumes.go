package server

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// volumeService is about attachments, which are access rules of the kind "host".
type volumeService struct {
	pb.UnimplementedVolumeServiceServer
	*Server
}

func (s *Server) attachmentSecret(id cairn.RuleID) (string, cairn.Secret) {
	return cairn.AttachmentSecret(s.cfg.AttachmentKey, id)
}

// volume finds a share that hosts can attach.
func (c *caller) volume(v *fsm.View, text, project string) (*cairn.Share, error) {
	if !strings.Contains(text, "/") && !isID(text) && text != "" {
		text = string(cairn.KindVolume) + "/" + text
	}
	share, err := c.share(v, text, project)
	if err == nil && !share.Volume() {
		return nil, fmt.Errorf("%s: is not a volume: %w", share.Ref(), cairn.ErrInvalid)
	}
	return share, err
}

// AttachVolume is described in the proto file.
func (s *volumeService) AttachVolume(ctx context.Context, req *pb.AttachVolumeRequest) (*pb.AttachVolumeResponse, error) {
	rule := cairn.AccessRule{ID: cairn.RuleID(newID()), Kind: cairn.AccessHost, Who: req.GetHost(), Level: cairn.AccessLevel(cmp.Or(req.GetLevel(), string(cairn.AccessRW)))}
	if err := cairn.CheckName("host", rule.Who); err != nil {
		return nil, err
	}
	if rule.Level != cairn.AccessRW && rule.Level != cairn.AccessRO {
		return nil, fmt.Errorf("access level %s: want rw or ro: %w", shown(req.GetLevel()), cairn.ErrInvalid)
	}
	_, rule.Secret = s.attachmentSecret(rule.ID)
	out, err := s.commit(ctx, change{
		mutation: req.GetMutation(),
		build: func(v *fsm.View) (fsm.Command, error) {
			volume, err := callerOf(ctx).volume(v, req.GetVolume(), req.GetProject())
			if err != nil {
				return nil, err
			}
			rule.Share = volume.ID
			if rule.Initiator = ""; volume.Protocol.Traits().Initiators { // others do not keep it
				rule.Initiator = req.GetInitiator()
			}
			return &fsm.AllowAccess{Rule: rule}, nil
		},
		again: func(string) fsm.Command { return &fsm.AllowAccess{Rule: rule} },
	})
	if err != nil {
		return nil, err
	}
	row := out.view.Rule(cairn.RuleID(out.id))
	switch {
	case row == nil && out.dry:
		rule.CreatedAt = s.at()
		row = &rule
	case row == nil:
		return nil, gone(cairn.KindRule, out.id)
	}
	return &pb.AttachVolumeResponse{Attachment: s.attachmentPB(out.view, row, !out.dry), Event: out.view.LastEvent(), Task: out.taskPB()}, nil
}

// DetachVolume is described in the proto file.
func (s *volumeService) DetachVolume(ctx context.Context, req *pb.DetachVolumeRequest) (*pb.DetachVolumeResponse, error) {
	var found *cairn.AccessRule
	out, err := s.commit(ctx, change{
		mutation: req.GetMutation(),
		build: func(v *fsm.View) (fsm.Command, error) {
			volume, err := callerOf(ctx).volume(v, req.GetVolume(), req.GetProject())
			if err != nil {
				return nil, err
			}
			if found, err = attachmentOf(v, volume, req.GetHost()); err != nil {
				return nil, err
			}
			return &fsm.DenyAccess{Rule: found.ID}, nil
		},
		again: func(id string) fsm.Command { return &fsm.DenyAccess{Rule: cairn.RuleID(id)} },
	})
	if err != nil {
		return nil, err
	}
	answer := &pb.DetachVolumeResponse{Id: out.id, Host: req.GetHost(), Event: out.view.LastEvent(), Task: out.taskPB()}
	if found != nil {
		answer.Host = found.Who
	}
	return answer, nil
}

// attachmentOf finds the attachment to a host; "" is the only one.
func attachmentOf(v *fsm.View, volume *cairn.Share, host string) (*cairn.AccessRule, error) {
	all := slices.Collect(v.RulesOf(volume.ID, ""))
	var hosts []string
	for _, rule := range all {
		if rule.Who == host || host == "" && len(all) == 1 {
			return rule, nil
		}
		hosts = append(hosts, rule.Who)
	}
	switch {
	case len(all) == 0:
		return nil, fmt.Errorf("%s: is not attached to any host: %w", volume.Ref(), cairn.ErrNotFound)
	case host == "":
		return nil, fmt.Errorf("%s: is attached to %d hosts; name one of them: %s: %w", volume.Ref(), len(all), some(hosts), cairn.ErrInvalid)
	}
	return nil, fmt.Errorf("%s: is not attached to host %s; it is attached to %s: %w", volume.Ref(), shown(host), some(hosts), cairn.ErrNotFound)
}

// ListAttachments is described in the proto file.
func (s *volumeService) ListAttachments(ctx context.Context, req *pb.ListAttachmentsRequest) (*pb.ListAttachmentsResponse, error) {
	v, err := s.view(ctx, req.GetRead())
	if err != nil {
		return nil, err
	}
	caller := callerOf(ctx)
	volume, err := caller.volume(v, req.GetVolume(), req.GetProject())
	if err != nil {
		return nil, err
	}
	answer := &pb.ListAttachmentsResponse{}
	for rule := range v.RulesOf(volume.ID, "") {
		answer.Attachments = append(answer.Attachments, s.attachmentPB(v, rule, rank[caller.rights.in(volume.Project)] >= rank[cairn.UserMember]))
	}
	slices.SortFunc(answer.Attachments, func(a, b *pb.Attachment) int { return cmp.Compare(a.GetHost(), b.GetHost()) })
	return answer, nil
}

func (s *Server) attachmentPB(v *fsm.View, rule *cairn.AccessRule, secret bool) *pb.Attachment {
	answer := &pb.Attachment{
		Id: string(rule.ID), Volume: string(rule.Share), Host: rule.Who, Level: string(rule.Level), State: string(rule.State), CreatedAt: timestamp(rule.CreatedAt),
		Initiator: rule.Initiator,
	}
	if secret {
		key, _ := s.attachmentSecret(rule.ID)
		if c := connect(rule, key, v.Replica(v.Share(rule.Share).Active)); c != nil {
			answer.Urls, answer.Connection = c.urls(), c.pb()
			answer.Connection.Data.QosSpecs = qosSpecs(v.Type(v.Share(rule.Share).Type))
		}
	}
	return answer
}

// attachments explains who has a volume, and what keeps others from having it.
func (q *question) attachments(f *facts, s *cairn.Share) {
	if !s.Volume() {
		return
	}
	rules := slices.Collect(q.view.RulesOf(s.ID, ""))
	for _, rule := range rules {
		f.add("attachment", "host %s, %s, %s, created %s ago", rule.Who, rule.Level, rule.State, q.since(rule.CreatedAt))
	}
	kind := q.view.Type(s.Type)
	switch {
	case s.Status != cairn.StatusAvailable:
	case len(rules) == 0 && len(q.ended(s)) > 0:
		for _, host := range q.ended(s) {
			f.add("attachment", "a failover detached host %s, and the new active replica may lack the last writes; check the file systems after: cairn volume attach %s --host %s --project %s",
				host, s.Name, host, s.Project)
		}
	case len(rules) == 0:
		f.add("attachment", "none; to attach it: cairn volume attach %s --project %s", s.Name, s.Project)
	case kind != nil && !kind.MultiAttach() && !rules[0].State.Denied():
		f.add("other hosts", "are refused, because type %s allows one at a time; to detach this one: cairn volume detach %s --host %s --project %s", kind.Name, s.Name, rules[0].Who, s.Project)
	}
	if active := q.view.Replica(s.Active); active != nil && s.Status == cairn.StatusAvailable && len(writtenAt(active)) == 0 {
		f.add("not served", "node %s has not reported an address for hosts", nodeName(q.view, active.Node))
	}
}

// ended lists the hosts that the last failover took the volume from, if nobody has attached it since. Events that are old are forgotten.
func (q *question) ended(s *cairn.Share) (hosts []string) {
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

// attached goes on from "is available" with the hosts that have a volume.
func (q *question) attached(s *cairn.Share) string {
	if !s.Volume() {
		return ""
	}
	var hosts []string
	for rule := range q.view.RulesOf(s.ID, "") {
		hosts = append(hosts, rule.Who)
	}
	if ended := q.ended(s); len(hosts) == 0 && len(ended) > 0 {
		return ", not attached since a failover detached it from " + some(ended)
	}
	if len(hosts) == 0 {
		return ", not attached"
	}
	return ", attached to " + some(hosts)
}

package fencing

import (
	"cmp"
	"encoding/json"
	"fmt"
	"slices"

	"github.com/cairn-storage/cairn/internal/kubeapi"
)

const unreachableTaint = "node.kubernetes.io/unreachable"

// volume is a Cairn volume or share that is attached to a node.
type volume struct {
	attachment kubeapi.VolumeAttachment
	id         string
	claim      string // namespace/name
}

// group holds the volumes and pods of one node that are connected by use. They are fenced together
// or not at all, because a fence breaks every pod of the node that uses the volume.
type group struct {
	volumes  []volume
	pods     []kubeapi.Pod
	obstacle error // why one of the pods must not be deleted
}

func groupByUse(volumes []volume, pods []kubeapi.Pod) (groups []*group) {
	byClaim := make(map[string]*group)
	for _, v := range volumes {
		// A retained volume can name the same claim as its successor.
		if byClaim[v.claim] == nil {
			byClaim[v.claim] = &group{}
			groups = append(groups, byClaim[v.claim])
		}
		byClaim[v.claim].volumes = append(byClaim[v.claim].volumes, v)
	}
	for _, pod := range pods {
		if pod.Status.Phase == "Succeeded" || pod.Status.Phase == "Failed" {
			continue
		}
		claims, obstacle := claimsOf(pod)
		var own *group
		for _, claim := range claims {
			switch g := byClaim[claim]; {
			case g == nil:
				obstacle = fmt.Errorf("pod %s has the claim %s, which Cairn has not attached", podName(pod), claim)
			case own == nil:
				own = g
			case g != own:
				own.volumes, own.pods, own.obstacle = append(own.volumes, g.volumes...), append(own.pods, g.pods...), cmp.Or(own.obstacle, g.obstacle)
				for _, v := range g.volumes {
					byClaim[v.claim] = own
				}
				groups = slices.DeleteFunc(groups, func(other *group) bool { return other == g })
			}
		}
		if own != nil {
			own.pods, own.obstacle = append(own.pods, pod), cmp.Or(own.obstacle, obstacle, checkIsReplaceable(pod))
		}
	}
	return groups
}

// claimsOf returns a pod's claims. It also returns an error if the pod has another volume to which
// it could write after its deletion. Unknown kinds of volumes count as such.
func claimsOf(pod kubeapi.Pod) (claims []string, err error) {
	for _, fields := range pod.Spec.Volumes {
		for kind, source := range fields {
			var name string
			var claim struct{ ClaimName string }
			switch kind {
			case "name", "configMap", "secret", "projected", "downwardAPI", "emptyDir", "image":
			case "persistentVolumeClaim":
				err = cmp.Or(err, json.Unmarshal(source, &claim))
				claims = append(claims, pod.Metadata.Namespace+"/"+claim.ClaimName)
			case "ephemeral":
				err = cmp.Or(err, json.Unmarshal(fields["name"], &name))
				claims = append(claims, podName(pod)+"-"+name)
			default:
				err = fmt.Errorf("pod %s has a volume of the kind %s, which Cairn cannot fence", podName(pod), kind)
			}
		}
	}
	return claims, err
}

// checkIsReplaceable returns an error if a pod is meant to stay, or would not start on another node.
func checkIsReplaceable(pod kubeapi.Pod) error {
	if pod.Metadata.DeletionTimestamp != "" {
		return nil
	}
	for _, t := range pod.Spec.Tolerations {
		if (t.Key == "" || t.Key == unreachableTaint) && (t.Effect == "" || t.Effect == "NoExecute") && t.TolerationSeconds == nil {
			return fmt.Errorf("pod %s tolerates an unreachable node without a time limit", podName(pod))
		}
	}
	for _, owner := range pod.Metadata.OwnerReferences {
		if owner.Controller && owner.Kind != "DaemonSet" && owner.Kind != "Node" {
			return nil
		}
	}
	return fmt.Errorf("pod %s has no controller that would start it on another node", podName(pod))
}

func podName(pod kubeapi.Pod) string { return pod.Metadata.Namespace + "/" + pod.Metadata.Name }

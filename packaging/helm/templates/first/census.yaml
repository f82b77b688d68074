{{- /*
Counts the copies of this chart that may date from 0.3, for `larder.name`. All charts of a release share `.Release`, and Helm renders
deeper folders first, so the count is complete before a sibling renders an object.
*/}}
{{- if include "larder.hasOldNaming" . }}
{{- $_ := add1 (get .Release "larderCopies") | set .Release "larderCopies" }}
{{- end }}

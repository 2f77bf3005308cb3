import { ingressRoutes } from "../applications/routes";
import type { Ingress } from "../model/objects";
import { Card, SimpleTable } from "../ui/layout";
import { MaybeUrl, ObjectLink } from "../ui/values";

export function IngressRoutes({ ingress }: { ingress: Ingress }) {
  const rows = ingressRoutes(ingress).map(({ url = "No address yet", service }) => {
    const [namespace, name] = service.split("/");
    return [<MaybeUrl text={url} />, <ObjectLink to={{ kind: "Service", namespace, name }} />];
  });
  return (
    <Card title="Routes">
      <SimpleTable columns={["URL", "Backend"]} rows={rows} />
    </Card>
  );
}

// The payments worker of checkout.py, in TypeScript. It knows nothing of Rescind. Start it with `npm ci && node worker.ts`.
import { Context } from "@temporalio/activity";
import { NativeConnection, Worker } from "@temporalio/worker";

const charges = new Map<string, string>(); // stands for the provider's records

// The call, its lookup and its compensation all receive the step's idempotency key as their activity ID.
function readKey(): string {
  return Context.current().info.activityId;
}

const activities = {
  async Charge(order: string): Promise<string> {
    console.log("charged", order);
    return charges.getOrInsert(readKey(), `payment-${order}`);
  },
  async FindCharge(_order: string): Promise<string | null> {
    return charges.get(readKey()) ?? null;
  },
  async Refund(_order: string): Promise<void> {
    console.log("refunded", charges.get(readKey()));
    charges.delete(readKey());
  },
};

const connection = await NativeConnection.connect({ address: process.env.TEMPORAL_ADDRESS });
const namespace = process.env.TEMPORAL_NAMESPACE;
const worker = await Worker.create({ connection, namespace, taskQueue: "payments", activities });
await worker.run();

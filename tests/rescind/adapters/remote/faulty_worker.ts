// A payments worker that knows nothing of Rescind. Each payment is a file named by its activity ID.
import { appendFileSync, existsSync, rmSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { ApplicationFailure, Context } from "@temporalio/activity";
import { NativeConnection, Worker } from "@temporalio/worker";

type Payment = { folder: string; fault: string };

function record(payment: Payment, action: string): string {
  appendFileSync(join(payment.folder, "log"), `${action}\n`);
  return join(payment.folder, `${Context.current().info.activityId}.paid`);
}

const activities = {
  async Pay(payment: Payment): Promise<string> {
    if (payment.fault === "decline") throw ApplicationFailure.nonRetryable("no funds", "Declined");
    writeFileSync(record(payment, "pay"), "");
    if (payment.fault === "lose") await new Promise(() => {});
    return "receipt";
  },
  async Repay(payment: Payment): Promise<void> {
    rmSync(record(payment, "repay"), { force: true });
  },
  async FindPayment(payment: Payment): Promise<string | null> {
    return existsSync(record(payment, "find")) ? "receipt" : null;
  },
};

async function main(address: string, namespace: string): Promise<void> {
  const connection = await NativeConnection.connect({ address });
  const worker = await Worker.create({ connection, namespace, taskQueue: "typescript", activities });
  process.stdin.on("end", () => process.kill(process.pid, "SIGKILL")).resume(); // ends with the test process
  console.log("ready");
  await worker.run();
}

void main(process.argv[2], process.argv[3]);

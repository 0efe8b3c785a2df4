import io.temporal.activity.ActivityInterface;
import io.temporal.activity.ActivityOptions;
import io.temporal.client.WorkflowClient;
import io.temporal.client.WorkflowOptions;
import io.temporal.serviceclient.WorkflowServiceStubs;
import io.temporal.worker.WorkerFactory;
import io.temporal.workflow.Workflow;
import io.temporal.workflow.WorkflowInterface;
import io.temporal.workflow.WorkflowMethod;
import java.time.Duration;
import java.util.UUID;

public class Main {
  @ActivityInterface
  public interface Shop {
    void charge(String item);

    void ship(String item);
  }

  public static class ShopImpl implements Shop {
    public void charge(String item) {
      System.out.println("Charged for " + item);
    }

    public void ship(String item) {
      System.out.println("Shipped " + item);
    }
  }

  @WorkflowInterface
  public interface Order {
    @WorkflowMethod
    String run(String item);
  }

  public static class OrderImpl implements Order {
    public String run(String item) {
      var options = ActivityOptions.newBuilder().setStartToCloseTimeout(Duration.ofSeconds(5)).build();
      var shop = Workflow.newActivityStub(Shop.class, options);
      shop.charge(item);
      Workflow.sleep(Duration.ofSeconds(10));
      shop.ship(item);
      return "Order complete";
    }
  }

  public static void main(String[] args) {
    var client = WorkflowClient.newInstance(WorkflowServiceStubs.newLocalServiceStubs()); // 127.0.0.1:7233
    var factory = WorkerFactory.newInstance(client);
    var worker = factory.newWorker("orders-java");
    worker.registerWorkflowImplementationTypes(OrderImpl.class);
    worker.registerActivitiesImplementations(new ShopImpl());
    factory.start();

    var options = WorkflowOptions.newBuilder().setWorkflowId("order-" + UUID.randomUUID()).setTaskQueue("orders-java");
    System.out.println(client.newWorkflowStub(Order.class, options.build()).run("a kettle"));
    System.exit(0);
  }
}
